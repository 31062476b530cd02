// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"errors"
	"strings"
	"testing"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func gateFenced(t *testing.T) *script {
	t.Helper()
	s := newScript(t, true)
	s.m.gated, s.m.gateFences = true, true
	return s
}

// failDemotes fails every Demote for a minute and returns the actions that followed.
func (s *script) failDemotes(from time.Duration, err error) string {
	var all []string
	for d := from; d < from+time.Minute; d += time.Second {
		all = append(all, s.do(d, evTimer{}), s.do(d, evDemoted{epoch: 5, call: s.m.lastCall, err: err}))
	}
	return strings.Join(all, ", ")
}

func TestGateFence_HealthyServerIsNotKilled(t *testing.T) {
	for name, end := range map[string]event{
		"lease expired": evTimer{},
		"restarted":     evStatus{status: Status{State: pb.InstanceState_INSTANCE_STATE_READY, Epoch: 6}},
	} {
		s := gateFenced(t)
		s.serve()
		if got := s.do(2*time.Second, end); got != "STANDBY 5, demote 5 ABORT" {
			t.Errorf("%s: %q", name, got)
		}
		got := s.failDemotes(
			2*time.Second,
			errors.New("hook failed"),
		)
		if strings.Contains(got, "kill") ||
			strings.Contains(got, "release") {
			t.Errorf("%s, after failed demotes: %q", name, got)
		}
	}
}

func TestGateFence_StandbyIsNotKilled(t *testing.T) {
	s := gateFenced(t)
	s.m.markUnclean(5)
	got := s.failDemotes(
		0,
		errors.New("hook failed"),
	)
	if strings.Contains(got, "kill") ||
		!strings.Contains(got, "demote") {
		t.Errorf("got %q", got)
	}
}

func TestGateFence_FailedServerIsKilled(t *testing.T) {
	for _, state := range []pb.InstanceState{
		pb.InstanceState_INSTANCE_STATE_FAILED, pb.InstanceState_INSTANCE_STATE_DOWN,
	} {
		s := gateFenced(t)
		s.serve()
		s.expect(40*ms, evStatus{status: Status{State: state}}, "STANDBY 5, demote 5 ABORT, kill")
		// The failover does not wait for the process to exit.
		s.expect(41*ms, evDemoted{epoch: 5, call: s.m.lastCall}, "release 5")
	}
}
