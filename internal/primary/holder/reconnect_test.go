// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"errors"
	"strings"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func reconnected(count uint64) evStatus {
	return evStatus{status: Status{State: pb.InstanceState_INSTANCE_STATE_READY, Disconnects: count}}
}

func TestReconnect_RepeatsThePromotion(t *testing.T) {
	s := newScript(t, false)
	s.serve()
	s.expect(40*ms, reconnected(1), "promote 5")
	s.expect(50*ms, reconnected(2), "") // the call in flight may have reached the old process
	s.expect(60*ms, evPromoted{epoch: 5}, "promote 5")
	s.expect(70*ms, evPromoted{epoch: 5}, "")
	s.expect(80*ms, reconnected(2), "")
}

func TestReconnect_GivesUpAfterThreeFailures(t *testing.T) {
	s := newScript(t, false)
	s.serve()
	now := 40 * ms
	for try := range 3 {
		if got := s.do(now, reconnected(1)); !strings.Contains(got, "promote 5") {
			t.Fatalf("try %d: got %q", try, got)
		}
		s.do(now, evPromoted{epoch: 5, err: errors.New("no model")})
		now += 200 * ms
	}
	if s.m.held() || s.m.promoteErr != "no model" {
		t.Errorf("the phase is %v, and the error %q", s.m.phase, s.m.promoteErr)
	}
}

func TestReconnect_DemotesAStandbyThatClaimsTheRole(t *testing.T) {
	claim := reconnected(1)
	claim.status.Role = pb.Role_ROLE_PRIMARY
	claim.status.Epoch = 3
	newScript(t, false).expect(10*ms, claim, "demote 3 ABORT")
}
