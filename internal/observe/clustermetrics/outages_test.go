// SPDX-License-Identifier: Apache-2.0

package clustermetrics

import (
	"testing"
	"time"

	"github.com/hastate/hastate/internal/testutil/metrictest"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// fakeGroup is a state with at most one group, sampled once a second.
type fakeGroup struct {
	*Outages
	group            *pb.Group
	history          []*pb.Transition
	expired, current bool
	now              time.Time
}

func newFakeGroup() *fakeGroup {
	f := &fakeGroup{
		group:   &pb.Group{Name: "g", Phase: pb.GroupPhase_GROUP_PHASE_VACANT},
		current: true,
		now:     time.Unix(1, 0),
	}
	f.Outages = NewOutages(f, func(*pb.Group) bool { return f.expired }, func() bool { return f.current })
	return f
}

func (f *fakeGroup) Groups() []*pb.Group {
	if f.group == nil {
		return nil
	}
	return []*pb.Group{f.group}
}

func (f *fakeGroup) History(string, int) []*pb.Transition { return f.history }

func (f *fakeGroup) AvailabilityCursor(string) *pb.AvailabilityCursor { return nil }

func (f *fakeGroup) Availability(string) ([]*pb.AvailabilitySpan, *pb.AvailabilityCursor) {
	return nil, nil
}

func (f *fakeGroup) run(samples int) {
	for range samples {
		f.now = f.now.Add(time.Second)
		f.sample(f.now)
	}
}

// move completes a transition that took four times quarterMs.
func (f *fakeGroup) move(kind pb.TransitionKind, reason string, quarterMs uint64) {
	f.group.Transitions++
	f.group.Epoch++
	f.group.Phase, f.expired = pb.GroupPhase_GROUP_PHASE_SERVING, false
	f.history = append(f.history, &pb.Transition{
		Number:    f.group.GetTransitions(),
		Kind:      kind,
		Reason:    reason,
		Outcome:   pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING,
		DetectMs:  quarterMs,
		GrantMs:   quarterMs,
		PromoteMs: quarterMs,
		ServeMs:   quarterMs,
	})
}

func (f *fakeGroup) expect(t *testing.T, downtime float64, cause string, failovers float64) {
	t.Helper()
	metrictest.Expect(t, metrictest.Scrape(t, f.Collectors()...), map[string]float64{
		`hastate_group_no_primary_seconds_total{group="g"}`:                     downtime,
		`hastate_group_failover_seconds_count{cause="` + cause + `",group="g"}`: failovers,
	})
}

func TestOutages(t *testing.T) {
	f := newFakeGroup()
	f.run(5)
	f.move(pb.TransitionKind_TRANSITION_KIND_INITIAL, "", 1000)
	f.run(2)
	f.expect(t, 0, "instance_failed", 0)

	// Both fall between two samples.
	f.move(pb.TransitionKind_TRANSITION_KIND_SWITCHOVER, "lease expired, says the operator", 125)
	f.move(pb.TransitionKind_TRANSITION_KIND_FAILOVER, "process exited", 125)
	f.run(2)
	f.expect(t, 1, "switchover", 1)
	f.expect(t, 1, "instance_failed", 1)

	// The counter grows during an outage, and the history adds only the rest.
	f.expired = true
	f.run(7)
	f.expect(t, 7, "lease_expired", 0)
	f.move(pb.TransitionKind_TRANSITION_KIND_FAILOVER, "lease expired: its node does not respond", 2000)
	f.run(1)
	f.expect(t, 9, "lease_expired", 1)

	// A transition that is shorter than the observed outage takes nothing back.
	f.group.Phase = pb.GroupPhase_GROUP_PHASE_VACANT
	f.run(4)
	f.move(pb.TransitionKind_TRANSITION_KIND_REGRANT, "", 10)
	f.run(1)
	f.expect(t, 12, "regrant", 1)

	f.group = nil
	f.run(1)
	if left := metrictest.Scrape(t, f.Collectors()...); len(left) > 0 {
		t.Errorf("a deleted group left %v", left)
	}
}

func TestOutages_DrillsHaveTheirOwnCause(t *testing.T) {
	f := newFakeGroup()
	f.run(1)
	f.move(pb.TransitionKind_TRANSITION_KIND_FAILOVER, "drill: isolate-node; lease expired", 250)
	f.move(pb.TransitionKind_TRANSITION_KIND_FAILOVER, "drill: kill-server; process exited", 250)
	f.move(pb.TransitionKind_TRANSITION_KIND_SWITCHOVER, "drill: switchover; operator: switchover", 250)
	f.run(1)
	f.expect(t, 3, "drill", 3)
	f.expect(t, 3, "instance_failed", 0)
}

func TestOutages_RestartDoesNotCountHistory(t *testing.T) {
	f := newFakeGroup()
	f.current = false
	for range 3 {
		f.move(pb.TransitionKind_TRANSITION_KIND_FORCED, "", 250)
		f.run(1)
	}
	f.move(pb.TransitionKind_TRANSITION_KIND_FORCED, "", 250)
	f.current = true
	f.run(2)
	f.expect(t, 0, "forced", 0)
	f.move(pb.TransitionKind_TRANSITION_KIND_FORCED, "", 250)
	f.run(1)
	f.expect(t, 1, "forced", 1)
}

func TestOutages_LostNodeDoesNotBlameTheServer(t *testing.T) {
	f := newFakeGroup()
	f.run(1)
	for _, reason := range []string{"the lease could not be renewed in time", "node ended", "the node was restarted"} {
		f.move(pb.TransitionKind_TRANSITION_KIND_FAILOVER, reason, 250)
	}
	f.run(1)
	f.expect(t, 3, "lease_expired", 3)
}
