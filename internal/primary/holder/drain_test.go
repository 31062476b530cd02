// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// An instance behind a gate is told to end its work when the gate has nothing more to do there.
// Until then an operator can take the drain back, and never after.
func TestMachineDrainBehindAGate(t *testing.T) {
	ask := func(id uint64, drain uint32) evFence {
		return evFence{
			id:  id,
			req: &peerpb.FenceRequest{Group: "g", Epoch: 5, DrainMs: drain, Reason: "operator: kernel", To: "n2"},
		}
	}
	for _, c := range []struct {
		name string
		run  func(s *script)
	}{
		{"the last request ends", func(s *script) {
			s.expect(100*ms, ask(1, 5000), "DRAINING 5, await idle")
			s.expect(150*ms, evIdle{call: s.m.fence.call, idle: true}, "demote 5 DRAIN")
			s.expect(160*ms, evCancelDrain{id: 2, epoch: 5}, "serves=false")
			s.expect(170*ms, evDemoted{epoch: 5, call: s.m.fence.call}, "STANDBY 5, fenced=true")
			s.expect(180*ms, evCancelDrain{id: 3, epoch: 5}, "serves=false")
		}},
		{"cancelled, and drained once more", func(s *script) {
			s.do(100*ms, ask(1, 5000))
			first := s.m.fence.call
			s.expect(110*ms, evCancelDrain{id: 2, epoch: 4}, "serves=false")
			s.expect(120*ms, evCancelDrain{id: 2, epoch: 5}, "fenced=false, serves=true, stop waiting, PRIMARY 5")
			s.expect(130*ms, evIdle{call: first}, "")
			s.expect(140*ms, ask(3, 5000), "DRAINING 5, await idle")
			s.expect(150*ms, evIdle{call: first, idle: true}, "") // of the wait that was given up
			s.expect(160*ms, evIdle{call: s.m.fence.call, idle: true}, "demote 5 DRAIN")
		}},
		{"cancelled when its lease is about to end", func(s *script) {
			s.do(100*ms, ask(1, 5000))
			got := s.do(1100*ms, evCancelDrain{id: 2, epoch: 5})
			if !strings.Contains(got, "serves=false") || strings.Contains(got, "PRIMARY") {
				s.t.Fatalf("after the end of its lease: %s", got)
			}
		}},
		{"a node that stops is not kept", func(s *script) {
			s.expect(100*ms, evHandoff{id: 1, drain: time.Second}, "DRAINING 5, await idle")
			s.expect(110*ms, evCancelDrain{id: 2, epoch: 5}, "serves=false")
		}},
		{"a server that shuts down finishes its requests", func(s *script) {
			s.do(90*ms, evStatus{status: Status{State: pb.InstanceState_INSTANCE_STATE_READY}})
			draining := evStatus{status: Status{State: pb.InstanceState_INSTANCE_STATE_DRAINING}}
			s.expect(100*ms, draining, "DRAINING 5, await idle")
			s.expect(110*ms, draining, "")
			s.expect(120*ms, evCancelDrain{id: 2, epoch: 5}, "serves=false")
			s.expect(150*ms, evIdle{call: s.m.fence.call, idle: true}, "demote 5 DRAIN")
			if release, _ := releaseOf(s.t, s, at(160*ms)); release.GetReason() != reasonShutdown {
				s.t.Errorf("released with %v", release)
			}
		}},
		{"a report of draining that is older than the promotion", func(s *script) {
			s.expect(100*ms, evStatus{status: Status{State: pb.InstanceState_INSTANCE_STATE_DRAINING}}, "")
		}},
		{"aborted while Promote is repeated", func(s *script) {
			s.expect(90*ms, evInfo{info: Info{Capabilities: []pb.Capability{pb.Capability_CAPABILITY_LEASE}}}, "touch")
			s.do(100*ms, ask(1, 5000))
			s.do(110*ms, evStatus{status: Status{State: pb.InstanceState_INSTANCE_STATE_DOWN}})
			// The gate was told to stop, and had just ended.
			s.expect(120*ms, evIdle{call: s.m.fence.call, idle: true}, "")
		}},
		{"its lease is counted by the instance", func(s *script) {
			s.expect(90*ms, evInfo{info: Info{Capabilities: []pb.Capability{pb.Capability_CAPABILITY_LEASE}}}, "touch")
			s.do(95*ms, evPromoted{epoch: 5, refresh: true, timerEnd: at(1000 * ms)})
			s.do(100*ms, ask(1, 5000))
			s.expect(210*ms, evTimer{}, "renew")
			s.do(900*ms, evRenewed{epoch: 5, leaseStart: at(800 * ms), outcome: accepted})
			s.do(910*ms, evPromoted{epoch: 5, refresh: true, timerEnd: at(1800 * ms)})
			s.do(920*ms, evCancelDrain{id: 2, epoch: 5})
			s.do(1100*ms, evTimer{}) // what it had counted when it began to drain is over
			if s.m.phase != phaseServing {
				s.t.Fatalf("it is %v: %s", s.m.phase, s.m.endReason)
			}
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newScript(t, false)
			s.m.gated = true
			s.serve()
			s.do(40*ms, evRenewed{epoch: 5, leaseStart: at(0), outcome: accepted})
			c.run(s)
		})
	}
}

// A drain may come before the log knows that the group is served. Nobody minds the answer to that
// then, and it is said again when the drain is cancelled: the group would stay without a primary
// for its clients.
func TestMachineCancelledBeforeItWasAnnounced(t *testing.T) {
	s := newScript(t, false)
	s.m.gated = true
	s.expect(0, evNominate{id: 1, req: &peerpb.NominateRequest{Group: "g", Nomination: 7}}, "consent=true")
	s.expect(10*ms, s.grant(5, 7), "STANDBY 5, promote 5")
	s.expect(20*ms, evPromoted{epoch: 5}, "PRIMARY 5, serve")
	s.expect(
		30*ms,
		evFence{id: 2, req: &peerpb.FenceRequest{Group: "g", Epoch: 5, DrainMs: 5000}},
		"DRAINING 5, await idle",
	)
	s.expect(40*ms, evServed{epoch: 5}, "")
	s.expect(50*ms, evCancelDrain{id: 3, epoch: 5}, "fenced=false, serves=true, stop waiting, PRIMARY 5, serve")
}

// releaseOf lets the instance be silenced and returns what the holder releases with, and what it
// told whoever had asked it to give up.
func releaseOf(t *testing.T, s *script, at clock.Instant) (*pb.Release, *peerpb.FenceResponse) {
	t.Helper()
	var told *peerpb.FenceResponse
	for _, ev := range []event{evDemoted{epoch: 5, call: s.m.fence.call}, evTimer{}} {
		for _, a := range s.m.step(at, ev) {
			switch a := a.(type) {
			case actRelease:
				return a.cmd, told
			case actAnswer:
				told, _ = a.response.(*peerpb.FenceResponse)
			}
		}
		at = at.Add(handoverWait)
	}
	t.Fatal("the epoch is not released")
	return nil, nil
}

// Who had asked for a switchover may be gone when the instance has drained: the leader has changed.
// Then another takes over at once, and the history knows that it was planned.
func TestMachineDrainNobodyWaits(t *testing.T) {
	s := newScript(t, false)
	s.serve()
	s.do(
		100*ms,
		evFence{
			id:  1,
			req: &peerpb.FenceRequest{Group: "g", Epoch: 5, DrainMs: 5000, Reason: strings.Repeat("why ", 64)},
		},
	)
	s.do(110*ms, evFenceAbandoned{id: 1})
	if got := s.do(300*ms, evDemoted{epoch: 5, call: s.m.fence.call}); got != "STANDBY 5, release 5" {
		t.Fatalf("after the drain: %s", got)
	}
	s = newScript(t, false)
	s.serve()
	s.do(
		100*ms,
		evFence{
			id:  1,
			req: &peerpb.FenceRequest{Group: "g", Epoch: 5, DrainMs: 5000, Reason: strings.Repeat("why ", 64)},
		},
	)
	cmd, _ := releaseOf(t, s, at(300*ms))
	if why := cmd.GetReason(); !strings.HasSuffix(why, election.NoHandover) || len(why) > hastate.MaxTextBytes {
		t.Errorf("released for %q", why)
	}
}

// A server that ends while its gate waits has not done what it was told: whoever wanted the
// switchover hears why, and still hands over. If nobody does, it was no switchover.
func TestMachineDrainServerEnds(t *testing.T) {
	s := newScript(t, false)
	s.m.gated = true
	s.serve()
	s.do(
		100*ms,
		evFence{id: 1, req: &peerpb.FenceRequest{Group: "g", Epoch: 5, DrainMs: 5000, Reason: "operator: kernel"}},
	)
	s.expect(
		200*ms,
		evStatus{status: Status{State: pb.InstanceState_INSTANCE_STATE_DOWN, Reason: "signal 9"}},
		"STANDBY 5, stop waiting, demote 5 ABORT",
	)
	cmd, told := releaseOf(t, s, at(210*ms))
	want := "the instance is down: signal 9"
	if !told.GetFenced() || told.GetReason() != want ||
		cmd.GetReason() != want {
		t.Errorf("told %v, released for %q, want %q", told, cmd.GetReason(), want)
	}
	if cmd.GetDetectMs() < 100 {
		t.Errorf("clients had nobody since it drained, not for %d ms", cmd.GetDetectMs())
	}
}

func TestCancelledIsBounded(t *testing.T) {
	h := &Holder{}
	for epoch := range uint64(maxCancelled + 3) {
		h.noteCancelled(nil, epoch, time.Now())
	}
	all := h.Cancelled()
	if len(all) != maxCancelled || all[0].GetEpoch() != maxCancelled+2 ||
		all[maxCancelled-1].GetEpoch() != 3 {
		t.Errorf("it remembers %v", all)
	}
}

// Who cannot cancel a switchover is told why.
func TestMachineCannotCancel(t *testing.T) {
	fence := evFence{id: 1, req: &peerpb.FenceRequest{Group: "g", Epoch: 5, DrainMs: 5000}}
	for _, c := range []struct {
		name, want string
		gated      bool
		before     func(s *script)
	}{
		{"it serves", "is not draining under epoch 5", true, func(*script) {}},
		{"no gate", "has no gate", false, func(s *script) { s.do(100*ms, fence) }},
		{"told", "the requests on n1 have finished", true, func(s *script) {
			s.do(100*ms, fence)
			s.do(110*ms, evIdle{call: s.m.fence.call, idle: true})
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newScript(t, false)
			s.m.gated = c.gated
			s.serve()
			c.before(s)
			var r *peerpb.CancelDrainResponse
			for _, a := range s.m.step(at(120*ms), evCancelDrain{id: 2, epoch: 5}) {
				if a, ok := a.(actAnswer); ok {
					r, _ = a.response.(*peerpb.CancelDrainResponse)
				}
			}
			if r == nil || r.GetServes() || !strings.Contains(r.GetReason(), c.want) {
				t.Errorf("%v, want %q", r, c.want)
			}
		})
	}
}
