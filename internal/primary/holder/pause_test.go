// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"testing"
	"time"

	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestMachinePause(t *testing.T) {
	const lapsed, ready = 2 * time.Second, pb.InstanceState_INSTANCE_STATE_READY
	type nomination = *peerpb.NominateRequest
	for name, meanwhile := range map[string]func(*script, nomination){
		"nothing":              func(*script, nomination) {},
		"an unseen primary":    func(_ *script, n nomination) { n.Epoch = 7 },
		"an unseen revocation": func(_ *script, n nomination) { n.AfterLapse = false },
		"a revocation": func(s *script, _ nomination) {
			s.do(lapsed, s.record(func(g *pb.Group) { g.Revoked = true }))
		},
		"a fence": func(s *script, _ nomination) {
			s.do(lapsed, evFence{req: &peerpb.FenceRequest{Epoch: 5}})
		},
		"another model": func(s *script, _ nomination) {
			s.do(lapsed, evStatus{Status{State: ready, Model: &pb.ModelRef{Digest: "other"}}})
		},
		"a restart": func(s *script, _ nomination) {
			s.do(lapsed, evStatus{Status{State: pb.InstanceState_INSTANCE_STATE_DOWN}})
			s.do(lapsed, evStatus{Status{State: ready}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScript(t, false)
			s.m.maxPause = time.Minute
			s.serve()
			s.expect(lapsed, evTimer{}, "STANDBY 5, demote 5 ABORT")
			s.do(lapsed, evDemoted{epoch: 5, call: s.m.fence.call})
			req := &peerpb.NominateRequest{Nomination: 8, Epoch: 5, AfterLapse: true}
			meanwhile(s, req)
			s.do(lapsed, evNominate{id: 2, req: req})
			s.do(lapsed, s.grant(9, 8))
			paused := s.m.role.Paused
			s.expect(lapsed, evPromoted{epoch: 9}, "PRIMARY 9, serve")
			if want := name == "nothing"; paused != want || (s.m.pause.first == 5) != want || s.m.role.Paused {
				t.Errorf("paused until the promotion: %v; requests continue from epoch %d", paused, s.m.pause.first)
			}
		})
	}
}

func TestMachinePause_PutsOffTheDemotion(t *testing.T) {
	const lapsed = 2 * time.Second
	regrant := func(s *script, afterLapse bool) event {
		s.do(lapsed, evNominate{id: 2, req: &peerpb.NominateRequest{Nomination: 8, Epoch: 5, AfterLapse: afterLapse}})
		return s.grant(9, 8)
	}
	for name, end := range map[string]func(*script){
		"regrant": func(s *script) {
			s.do(lapsed, regrant(s, true))
			s.do(lapsed, evPromoted{epoch: 9})
		},
		"failed promotion": func(s *script) {
			s.do(lapsed, regrant(s, true))
			s.do(lapsed, evPromoted{epoch: 9, err: errLapsed})
		},
		"late grant":   func(s *script) { s.do(2*lapsed, regrant(s, true)) },
		"forced grant": func(s *script) { s.do(lapsed, regrant(s, false)) },
		"another primary": func(s *script) {
			s.do(lapsed, s.record(func(g *pb.Group) { g.Epoch, g.Holder = 7, "other" }))
		},
		"revocation": func(s *script) { s.do(lapsed, s.record(func(g *pb.Group) { g.Revoked = true })) },
		"fence":      func(s *script) { s.do(lapsed, evFence{req: &peerpb.FenceRequest{Epoch: 5}}) },
		"handoff":    func(s *script) { s.do(lapsed, evHandoff{id: 3}) },
		"stop":       func(s *script) { s.do(lapsed, evStop{}) },
		"timeout":    func(s *script) { s.do(lapsed+time.Minute, evTimer{}) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newScript(t, false)
			s.m.maxPause, s.m.demoteAborts = time.Minute, true
			s.serve()
			s.expect(lapsed, evTimer{}, "STANDBY 5")
			end(s)
			want := name == "regrant"
			if (s.m.pause.first == 5) != want || s.m.fence.demoting == want ||
				s.m.role.Paused {
				t.Errorf(
					"requests continue from epoch %d; demoting: %v; role: %+v",
					s.m.pause.first,
					s.m.fence.demoting,
					s.m.role,
				)
			}
		})
	}
}

func TestMachinePause_NotIfTheInstanceCountsTheLease(t *testing.T) {
	s := newScript(t, false)
	s.m.maxPause, s.m.demoteAborts = time.Minute, true
	s.serve()
	s.m.hold.timerEnd = at(time.Second)
	s.expect(2*time.Second, evTimer{}, "STANDBY 5, demote 5 ABORT")
	if s.m.role.Paused {
		t.Error("requests wait for work that the instance has aborted")
	}
}
