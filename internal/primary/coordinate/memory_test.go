// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"testing"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/primary/rollout"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// A host that is busy with a load misses a canvass: its instance is on its way still. One that was
// ready and is silent is not taken for ready, and who is silent for long is lost.
func TestMemory_Complete(t *testing.T) {
	const down, ready = pb.InstanceState_INSTANCE_STATE_DOWN, pb.InstanceState_INSTANCE_STATE_READY
	begin := clock.Instant(time.Hour)
	m := newMemory(begin)
	look := func(after time.Duration, answers map[string]election.Candidate) map[string]election.Candidate {
		m.complete(answers, begin.Add(after))
		return answers
	}
	look(0, map[string]election.Candidate{"n1": {State: down}, "n2": {State: ready}, "n3": {State: down}})
	got := look(busyTime, map[string]election.Candidate{"n3": {State: ready}})
	if len(got) != 2 || got["n1"].State != down || got["n3"].State != ready {
		t.Errorf("%v", got)
	}
	if got := look(busyTime+time.Second, map[string]election.Candidate{}); len(got) != 0 {
		t.Errorf("%v", got)
	}
}

// A server that ends beside a node that goes on has died; with a host, or a node, that is started
// anew it has not, however soon that is back.
func TestMemory_Died(t *testing.T) {
	const (
		silent = pb.InstanceState(-1)
		anew   = pb.InstanceState(-2) // silent because the node is started anew
		fresh  = pb.InstanceState_INSTANCE_STATE_UNSPECIFIED
		down   = pb.InstanceState_INSTANCE_STATE_DOWN
		ready  = pb.InstanceState_INSTANCE_STATE_READY
	)
	for _, c := range []struct {
		name     string
		stopping bool
		looks    []pb.InstanceState // a second apart
		died     bool
	}{
		{name: "its server ends", looks: []pb.InstanceState{ready, down}, died: true},
		{name: "and stays down", looks: []pb.InstanceState{ready, down, down, down, down}, died: true},
		{
			name:  "the node is busy meanwhile",
			looks: []pb.InstanceState{ready, silent, silent, silent, down},
			died:  true,
		},
		{name: "the node stops", stopping: true, looks: []pb.InstanceState{ready, down}},
		{name: "the node is started anew", looks: []pb.InstanceState{ready, anew, down, down}},
		{name: "and has just begun to look", looks: []pb.InstanceState{ready, anew, fresh, down}},
		{name: "the server dies after that", looks: []pb.InstanceState{ready, anew, down, ready, down}, died: true},
		{name: "it was never up", looks: []pb.InstanceState{down, down}},
	} {
		now := clock.Instant(time.Hour)
		m, runs := newMemory(now), now
		var died []string
		for _, state := range c.looks {
			now = now.Add(time.Second)
			answers := map[string]election.Candidate{}
			switch state {
			case silent:
			case anew:
				runs = now
			default:
				answers["n1"] = election.Candidate{NodeID: "n1", State: state, Unwilling: c.stopping, RunsSince: runs}
			}
			died = m.died(answers, now)
		}
		if (len(died) == 1) != c.died {
			t.Errorf("%s: %q have died", c.name, died)
		}
	}
}

// A switchover takes long, and nobody looks meanwhile. One that was not done says something about
// its standby on the way back only.
func TestMemory_Stepped(t *testing.T) {
	forth, back := &pb.Rollout{
		Phase: pb.RolloutPhase_ROLLOUT_PHASE_RUNNING,
	}, &pb.Rollout{Phase: pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK}
	m, later := newMemory(0), clock.Instant(time.Hour)
	m.stepped(forth, rollout.Decision{Step: rollout.Take, Node: "n2"}, nil, later)
	if m.served != 0 || m.last != "n2" {
		t.Errorf("after a step that takes no time: %+v", m)
	}
	m.stepped(forth, rollout.Decision{Step: rollout.Switch, Node: "n2"}, errMoved, later)
	m.stepped(back, rollout.Decision{Step: rollout.Switch, Node: "n3"}, nil, later)
	if m.served != later || len(m.refused) != 0 {
		t.Errorf("after switchovers: %+v", m)
	}
	for range 2 {
		m.stepped(back, rollout.Decision{Step: rollout.Switch, Node: "n1"}, errMoved, later)
	}
	if len(m.refused) != 1 || m.refused[0] != "n1" {
		t.Errorf("on the way back: %+v", m)
	}
}
