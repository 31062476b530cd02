// SPDX-License-Identifier: Apache-2.0

package api

import (
	"testing"

	"github.com/hastate/hastate/internal/primary/eligibility"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestAddBackupSettings(t *testing.T) {
	const voter, replica = pb.MemberRole_MEMBER_ROLE_VOTER, pb.MemberRole_MEMBER_ROLE_REPLICA
	for name, tc := range map[string]struct {
		configured         map[string]bool
		problems, warnings int
	}{
		"no backups":          {map[string]bool{"leader": false, "voter": false}, 0, 0},
		"all voters":          {map[string]bool{"leader": true, "voter": true, "replica": false}, 0, 0},
		"not the leader":      {map[string]bool{"leader": false, "voter": true}, 1, 0},
		"only the leader":     {map[string]bool{"leader": true, "voter": false}, 0, 1},
		"only a replica":      {map[string]bool{"leader": false, "voter": false, "replica": true}, 1, 1},
		"not the second site": {map[string]bool{"leader": true, "voter": true, "far": false}, 0, 1},
		"leader has not said": {map[string]bool{"voter": true}, 0, 0},
	} {
		res := &pb.StatusResponse{LeaderId: "leader", Members: []*pb.Member{
			{NodeId: "leader", Role: voter},
			{NodeId: "voter", Role: voter},
			{NodeId: "replica", Role: replica},
			{NodeId: "far", Role: replica},
		}}
		problems := addBackupSettings(res, tc.configured, eligibility.OffSite{"far": "west"})
		if len(problems) != tc.problems || len(res.GetWarnings()) != tc.warnings {
			t.Errorf("%s: problems %q, warnings %q", name, problems, res.GetWarnings())
		}
	}
}
