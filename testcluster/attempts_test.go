// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"iter"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// attempts repeats a setup until Raft's random timeouts produce a rare precondition, and the body
// leaves the loop. It excuses no failure. If the scenario never occurs, the test fails with the
// given message: a test that has checked nothing must not pass.
func attempts(t *testing.T, never string) iter.Seq[int] {
	t.Helper()
	return func(yield func(int) bool) {
		t.Helper()
		deadline := time.Now().Add(2 * Patience)
		for try := 0; !t.Failed(); try++ {
			if try >= tries && time.Now().After(deadline) {
				t.Fatalf("in %d attempts %s", try, never)
			}
			if try > 0 {
				t.Logf("attempt %d", try+1)
			}
			if !yield(try) {
				return
			}
		}
	}
}

// resetFailovers clears the group's failover count. Attempts that share a cluster call it first:
// after ten failovers the group would be held, and the next attempt would wait for a failover that
// never happens.
func resetFailovers(t *testing.T, c *Cluster) {
	t.Helper()
	wait.Until(t, Patience, func() error {
		_, err := pb.NewGroupServiceClient(dial(t, c.WaitLeader())).Resume(within(t), &pb.ResumeRequest{})
		return err
	})
}
