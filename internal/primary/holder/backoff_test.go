// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"errors"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// failing is an instance that fails each promotion.
type failing struct {
	*script
	epoch uint64
}

func (f *failing) is(d time.Duration, state pb.InstanceState) {
	f.do(d, evStatus{status: Status{State: state}})
}

// consents reports whether it would take the next epoch.
func (f *failing) consents(d time.Duration) bool {
	f.t.Helper()
	return f.do(d, evNominate{req: &peerpb.NominateRequest{Nomination: f.epoch + 1, Epoch: f.epoch}}) == "consent=true"
}

// fails has it promoted and fail. ends: it is down, which is known before the call returns, and
// comes back when all is over.
func (f *failing) fails(d time.Duration, ends bool) {
	f.t.Helper()
	if !f.consents(d) {
		f.t.Fatalf("at %v it refuses after %d failures", d, f.m.failures)
	}
	f.epoch++
	f.do(d, f.grant(f.epoch, f.epoch))
	if ends {
		f.is(d, pb.InstanceState_INSTANCE_STATE_DOWN)
	}
	f.do(d, evPromoted{epoch: f.epoch, err: errors.New("out of memory")})
	f.do(d, evDemoted{epoch: f.epoch, call: f.m.fence.call})
	f.do(d, evReleased{epoch: f.epoch, outcome: accepted})
	if ends {
		f.is(d, pb.InstanceState_INSTANCE_STATE_READY)
	}
}

// A process that was started anew does not wait for what the one before it has failed.
func TestMachineBackOff_StartedAnew(t *testing.T) {
	f := &failing{script: newScript(t, false)}
	for _, at := range []time.Duration{0, time.Second, 3 * time.Second, 7 * time.Second} {
		f.fails(at, false)
	}
	if f.consents(8 * time.Second) {
		t.Fatal("the same process is tried again too soon")
	}
	f.is(8*time.Second, pb.InstanceState_INSTANCE_STATE_DOWN)
	f.is(9*time.Second, pb.InstanceState_INSTANCE_STATE_READY)
	f.fails(9*time.Second+firstBackoff, false)
	if f.consents(25 * time.Second) {
		t.Error("it has failed, too, and the next pause is no longer than the last one")
	}
}

// One that ends in each promotion, and comes back at once, is tried ever more rarely.
func TestMachineBackOff_EndsEachTime(t *testing.T) {
	f := &failing{script: newScript(t, false)}
	now := time.Duration(0)
	for n := range 7 {
		f.fails(now, true)
		now += retry.Delay(n, firstBackoff, lastBackoff)
		if f.consents(now - ms) {
			t.Fatalf("after %d failures it is tried again too soon", n+1)
		}
	}
}
