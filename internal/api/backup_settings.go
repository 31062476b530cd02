// SPDX-License-Identifier: Apache-2.0

package api

import (
	"fmt"
	"strings"

	"github.com/hastate/hastate/internal/primary/eligibility"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// addBackupSettings reports the members that may lead and lack the backup settings of others: only
// the leader takes backups. configured omits the members that did not respond.
func addBackupSettings(
	res *pb.StatusResponse,
	configured map[string]bool,
	offSite eligibility.OffSite,
) (problems []problem.Problem) {
	var with []string
	for _, m := range res.GetMembers() {
		if configured[m.GetNodeId()] {
			with = append(with, m.GetNodeId())
		}
	}
	if len(with) == 0 {
		return nil
	}
	lack := problem.Problem{Code: problem.BackupsNotConfigured}.
		Fix("restart it with the --backup-* settings of %s", strings.Join(with, ", ")).
		FixInFleet("set backup_to in fleet.yaml, and run 'hactl apply'")
	for _, m := range res.GetMembers() {
		id := m.GetNodeId()
		// A replica at a second site leads after a recovery.
		mayLead := m.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER || offSite.Has(id)
		switch has, known := configured[id]; {
		case has || !known || !mayLead:
		case id == res.GetLeaderId():
			p := lack
			p.Node = id
			p.Evidence = "no scheduled backups are taken, because the leader " + id + " has no backup settings"
			problems = append(problems, p)
		default:
			res.Warnings = append(res.Warnings, fmt.Sprintf("scheduled backups will stop if %s becomes the leader: %s",
				id, adviceIn(res, lack.Advice, lack.FleetAdvice)))
		}
	}
	return problems
}
