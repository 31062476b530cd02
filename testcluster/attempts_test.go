// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"errors"
	"fmt"
	"iter"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// steady is the profile for tests in which no lease should expire: Calm with a lease that outlasts the stalls of a busy machine.
// Stopping a cluster takes a third of the lease.
func steady() election.Profile {
	p := Calm
	p.Lease, p.Stall = 9*time.Second, 9*time.Second
	return p
}

// attempts repeats a scenario that depends on timing until the loop's body leaves the loop or the test has failed.
// If the scenario never occurs, the test fails with the given message: a test that has checked nothing must not pass.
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

// resetFailovers clears the group's failover count. Attempts that share a cluster call it first: after ten failovers the group
// would be held, and the next attempt would wait for a failover that never happens.
func resetFailovers(t *testing.T, c *Cluster) {
	t.Helper()
	wait.Until(t, Patience, func() error {
		_, err := pb.NewGroupServiceClient(dial(t, c.WaitLeader())).Resume(within(t), &pb.ResumeRequest{})
		return err
	})
}

// undisturbed runs a scenario, each time in a subtest with its own cluster, until one run is not disturbed.
// The scenario returns what disturbed it, such as a lease that expired while the machine stalled, or "" once it has made its checks.
func undisturbed(t *testing.T, scenario func(t *testing.T) (disturbance string)) {
	t.Helper()
	for try := range attempts(t, "the scenario never ran undisturbed") {
		var disturbance string
		t.Run(fmt.Sprint("attempt ", try+1), func(t *testing.T) { disturbance = scenario(t) })
		if disturbance == "" {
			return
		}
		t.Logf("repeating, because of: %s", disturbance)
	}
}

// leadershipLost reports whether a request failed as it does when the leader changes.
func leadershipLost(err error) bool {
	return errors.Is(err, hastate.ErrOutcomeUnknown) || errors.Is(err, hastate.ErrNotLeader) || errors.Is(err, hastate.ErrNoLeader)
}

// refusedForLoad reports whether a switchover failed as it can on a busy machine: leadership or the lease was lost, or a node
// missed the leader's poll.
func refusedForLoad(err error) bool {
	return err != nil && (leadershipLost(hastate.FromStatus(err)) ||
		strings.Contains(err.Error(), "no serving primary") || strings.Contains(err.Error(), "does not respond"))
}

// switchoverError requests a switchover that should fail, again if it is refused for load, and returns its error.
func switchoverError(t *testing.T, groups pb.GroupServiceClient, to string) (err error) {
	t.Helper()
	wait.Until(t, Patience, func() error {
		if _, err = groups.Switchover(within(t), &pb.SwitchoverRequest{To: to}); refusedForLoad(err) {
			return err
		}
		return nil
	})
	return err
}
