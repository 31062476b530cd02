// SPDX-License-Identifier: Apache-2.0

package api

import (
	"fmt"
	"strings"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// addBackupSettings reports the voters that lack the backup settings of other members: only the
// leader takes backups. configured omits the members that did not say, such as older versions.
func addBackupSettings(res *pb.StatusResponse, configured map[string]bool) {
	var with []string
	for _, m := range res.GetMembers() {
		if configured[m.GetNodeId()] {
			with = append(with, m.GetNodeId())
		}
	}
	if len(with) == 0 {
		return
	}
	fix := "restart it with the --backup-* settings of " + strings.Join(with, ", ")
	for _, m := range res.GetMembers() {
		switch has, known := configured[m.GetNodeId()]; {
		case has || !known || m.GetRole() != pb.MemberRole_MEMBER_ROLE_VOTER:
		case m.GetNodeId() == res.GetLeaderId():
			res.Problems = append(res.Problems, fmt.Sprintf(
				"no scheduled backups are taken, because the leader %s has no backup settings: %s",
				m.GetNodeId(), fix,
			))
		default:
			res.Warnings = append(res.Warnings,
				fmt.Sprintf("scheduled backups will stop if %s becomes the leader: %s", m.GetNodeId(), fix))
		}
	}
}
