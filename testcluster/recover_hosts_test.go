// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestRecover_LeavesOneVoteOnAHost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		hosts := map[string]string{"n1": "127.0.0.1", "r1": "127.0.0.1", "n2": "127.0.0.2", "n3": "127.0.0.3"}
		c := New(t, Options{NoInstances: true, Configure: func(c *node.Config) {
			c.Listen = strings.Replace(c.Listen, "127.0.0.1", hosts[c.NodeID], 1)
		}})
		c.WaitLeader()
		voter := c.Members[0]
		replica := c.Join("r1", true)
		putEverywhere(t, "old", c.Members...)
		makeLead(t, c, c.Members[1])
		voter.Crash()
		putEverywhere(t, "newest", c.Members[1], replica)
		crashAll(c.Members[1], c.Members[2])
		voter.Start()

		if plan := recoverAt(t, dial(t, voter)); fmt.Sprint(plan.GetVoters()) != "[n1]" {
			t.Errorf("plan: %v", plan)
		}
		awaitSession(t, "newest", voter)
		status, err := pb.NewClusterServiceClient(dial(t, voter)).Status(within(t), &pb.StatusRequest{})
		if err != nil || status.GetQuorum().GetVoters() != 1 || status.GetLeaderId() != voter.ID {
			t.Errorf("status: %v, %v", status, err)
		}
	})
}
