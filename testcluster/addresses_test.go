// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
)

// reports waits until a member has a problem that contains text. No problem may advise to discard
// data.
func reports(t *testing.T, m *Member, text string) {
	t.Helper()
	wait.Until(t, Patience, func() error {
		problems := strings.Join(m.Node().Problems(), "; ")
		if strings.Contains(problems, "empty its") || strings.Contains(problems, "empty the") {
			t.Errorf("%s advises to discard data: %s", m.ID, problems)
		}
		if !strings.Contains(problems, text) {
			return fmt.Errorf("%s: problems %q", m.ID, problems)
		}
		return nil
	})
}

// recorded waits until every member has a record of every member's current address.
func recorded(t *testing.T, c *Cluster) {
	t.Helper()
	for _, m := range c.Members {
		wait.Until(t, Patience, func() error {
			records := m.Node().Machine().Members()
			if len(records) != len(c.Members) {
				return fmt.Errorf("%s has %d member records", m.ID, len(records))
			}
			for _, record := range records {
				if want := c.Member(record.GetNodeId()).Config().Listen; record.GetAddress() != want {
					return fmt.Errorf("%s is recorded at %s and runs at %s",
						record.GetNodeId(), record.GetAddress(), want)
				}
			}
			return nil
		})
	}
}

func TestAddresses_Exchanged(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		_, epoch := c.WaitPrimary(0)
		addresses := c.Endpoints()
		for _, m := range c.Members {
			m.Crash()
		}
		for i, m := range c.Members {
			m.Config().Listen = addresses[(i+1)%len(addresses)]
			m.Start()
		}
		c.WaitReady()
		c.WaitPrimary(epoch)
		for _, m := range c.Members {
			put(t, m, "s", m.ID)
		}
		recorded(t, c)
	})
}

// The address of a lost member, which is in the join list, passes to another cluster.
func TestAddresses_ForeignClusterAtAPeersAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true})
		recorded(t, c)
		lost, stays, restarted := c.Members[0], c.Members[1], c.Members[2]
		reports := func(m *Member) {
			t.Helper()
			reports(t, m, "another cluster")
		}
		lost.Crash()
		other := New(t, Options{Nodes: 1, Prefix: "x", NoInstances: true, Configure: func(cfg *node.Config) {
			cfg.Listen, cfg.Join = lost.Config().Listen, nil
		}})
		reports(other.WaitLeader())
		reports(stays)
		restarted.Stop()
		restarted.Start()
		reports(restarted)
		put(t, c.WaitLeader(stays, restarted), "s", "v")

		other.Members[0].Stop()
		lost.Start()
		wait.Until(t, Patience, func() error {
			if problems := stays.Node().Problems(); len(problems) > 0 {
				return fmt.Errorf("problems %q", problems)
			}
			return nil
		})
	})
}

// The node from which a cluster grew comes back with an empty disk and its first configuration.
func TestAddresses_WipedSeed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 1, NoInstances: true})
		seed := c.WaitLeader()
		for _, id := range []string{"n2", "n3"} {
			c.Join(id, false)
			suffrage(t, id, raft.Voter, c.Running()...)
		}
		recorded(t, c)
		seed.Crash()
		seed.Wipe()
		c.WaitLeader(c.Others(seed)...)
		seed.Start()
		ends(t, seed, "comes back without its data")
	})
}
