// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// timedScript returns a primary that times its lease. A renewal that it has not answered may extend that
// to 1,500 ms. The renewals in the log go on.
func timedScript(t *testing.T) *script {
	t.Helper()
	s := newScript(t, true)
	s.serve()
	s.do(90*ms, evInfo{info: Info{Capabilities: []pb.Capability{pb.Capability_CAPABILITY_LEASE}}})
	s.do(95*ms, evPromoted{epoch: 5, refresh: true, timerEnd: at(1038 * ms), timerBound: at(1038 * ms)})
	s.do(700*ms, evRenewed{epoch: 5, leaseStart: at(690 * ms), outcome: accepted})
	s.do(1030*ms, evPromoted{epoch: 5, refresh: true, timerBound: at(1500 * ms), err: errors.New("timeout")})
	return s
}

func TestSilentServerLosesTheRoleAndLives(t *testing.T) {
	s := timedScript(t)
	timeout := errors.New("timeout")
	s.expect(1038*ms, evTimer{}, "STANDBY 5, demote 5 ABORT")
	s.expect(1200*ms, evDemoted{epoch: 5, call: s.m.fence.call, err: timeout}, "")
	s.expect(1499*ms, evTimer{}, "demote 5 ABORT")
	if wake := s.m.nextWake(); wake != at(1500*ms) {
		t.Fatalf("it wakes at %v", wake)
	}
	s.expect(1500*ms, evTimer{}, "release 5")
	s.expect(1510*ms, evReleased{epoch: 5, outcome: accepted}, "demote 5 ABORT")

	// It is not killed while it is silent, but only if it responds and still does not stop.
	failDemotions := func(from int) (actions string) {
		for second := range cleanupTries + 1 {
			now := 2000 * ms * time.Duration(from+second)
			actions += s.do(
				now,
				evDemoted{epoch: 5, call: s.m.cleanup.call, err: timeout},
			) + s.do(
				now+1500*ms,
				evTimer{},
			)
		}
		return actions
	}
	s.do(1600*ms, evStatus{status: Status{State: pb.InstanceState_INSTANCE_STATE_DOWN}})
	if got := failDemotions(1); strings.Contains(got, "kill") {
		t.Fatalf("while it is silent: %s", got)
	}
	s.do(9900*ms, evStatus{status: Status{State: pb.InstanceState_INSTANCE_STATE_READY}})
	if got := failDemotions(5); !strings.Contains(got, "kill") {
		t.Fatalf("when it responds: %s", got)
	}
}

func TestSilentServerLivesThroughAForcedFailover(t *testing.T) {
	for role, killed := range map[pb.Role]bool{pb.Role_ROLE_PRIMARY: false, pb.Role_ROLE_STANDBY: true} {
		s := timedScript(t)
		s.do(1031*ms, evFence{id: 1, req: &peerpb.FenceRequest{Epoch: 5}})
		s.do(1032*ms, evStatus{status: Status{State: pb.InstanceState_INSTANCE_STATE_READY, Role: role}})
		if got := s.do(2000*ms, evTimer{}); strings.Contains(got, "kill") != killed {
			t.Errorf("after the report of %v: %s", role, got)
		}
	}
}

func TestRenewalsAnnounceADrain(t *testing.T) {
	s := timedScript(t)
	s.m.gated = true
	s.do(1031*ms, evFence{id: 1, req: &peerpb.FenceRequest{Epoch: 5, DrainMs: 5000}})
	for _, act := range s.m.step(at(1032*ms), evRenewed{epoch: 5, leaseStart: at(1000 * ms), outcome: accepted}) {
		if promote, ok := act.(actPromote); ok && promote.draining {
			return
		}
	}
	t.Error("the instance is not told")
}
