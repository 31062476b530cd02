// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// tooMany sessions make a snapshot that a small disk has no room for.
const tooMany = smallDiskMiB << 20 * 11 / 20 / sessionBytes / 8 * 8

// withShortLog makes a member that was away need a snapshot.
func withShortLog(opts Options) Options {
	configure := opts.Configure
	opts.Configure = func(c *node.Config) {
		configure(c)
		c.Snapshot.LogBytes = 8 << 20
	}
	return opts
}

func putTooMany(t *testing.T, c *Cluster) {
	t.Helper()
	sessions := c.Client().Sessions("")
	for first := 0; first < tooMany; first += 8 {
		if err := putEight(t, sessions, first); err != nil {
			t.Fatalf("after %d sessions: %v", first, err)
		}
	}
	_ = retry.Sleep(t.Context(), 2*time.Second) // the log is compacted
}

// rejoinsAfterDeletes deletes all but eight sessions, and waits until a member has just those.
func rejoinsAfterDeletes(t *testing.T, c *Cluster, m *Member) {
	t.Helper()
	deleteSessions(t, c.Client().Sessions(""), tooMany-8)
	wait.Until(t, Patience, func() error {
		if got := m.Node().Machine().SessionCount(); got != 8 {
			return fmt.Errorf("%s has %d sessions", m.ID, got)
		}
		return nil
	})
	waitForSpaceProblems(t, c)
}

func wantCanLose(t *testing.T, c *Cluster, want uint32) {
	t.Helper()
	status, err := pb.NewClusterServiceClient(dial(t, c.WaitLeader())).
		Status(within(t), &pb.StatusRequest{AskOthers: true})
	if err != nil || status.GetQuorum().GetCanLose() != want {
		t.Errorf("quorum %v, error %v: want that %d can be lost", status.GetQuorum(), err, want)
	}
}

func TestSpace_StoppedVoterLimitsTheStore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, onSmallDisks(t, "n3"))
		c.WaitPrimary(0)
		small := c.Member("n3")
		if c.WaitLeader() == small {
			small.Stop()
			c.WaitLeader()
			small.Start()
		}
		_ = retry.Sleep(t.Context(), 10*time.Second)
		small.Stop()
		_ = retry.Sleep(t.Context(), 20*time.Second)
		sessions := c.Client().Sessions("")
		count := fillStore(t, sessions)

		deleteSessions(t, sessions, count/2)
		wait.Until(t, Patience, func() error { return putEight(t, sessions, 0) })
	})
}

func TestSpace_VoterRejoinsAfterDeletes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, withShortLog(onSmallDisks(t, "n3")))
		small := stopUnmeasured(c, "n3")
		putTooMany(t, c)

		small.Start()
		waitForSpaceProblems(t, c, problem.DiskFull)
		wantCanLose(t, c, 0)
		rejoinsAfterDeletes(t, c, small)
		wantCanLose(t, c, 1)
	})
}

func TestSpace_ReplicaRejoinsAfterDeletes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, withShortLog(onSmallDisks(t, "small")))
		c.WaitPrimary(0)
		small := c.Join("small", true)
		c.WaitPrimary(0)
		small.Stop()
		putTooMany(t, c)

		small.Start()
		waitForSpaceProblems(t, c, problem.DiskFull)
		wantCanLose(t, c, 1)
		rejoinsAfterDeletes(t, c, small)
	})
}
