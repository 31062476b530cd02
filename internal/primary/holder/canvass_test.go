// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// failingProbe is an instance that fails each probe.
type failingProbe struct{ Instance }

func (failingProbe) Probe(context.Context) error { return errors.New("connection refused") }

// emptyState is a state that has applied nothing.
type emptyState struct{ State }

func (emptyState) Applied() (index, term uint64) { return 0, 0 }

// A standby stays a candidate during its wake-up, even if it has reported READY and fails a probe.
func TestCanvass_FailedProbeDuringWakeUp(t *testing.T) {
	h := &Holder{cfg: Config{Instance: failingProbe{}, State: emptyState{}, Clock: clock.Boot{}}}
	h.snap = Snapshot{Known: true, Status: Status{State: pb.InstanceState_INSTANCE_STATE_READY}}
	req := &peerpb.CanvassRequest{ProbeMs: 1000}

	resp := h.Canvass(t.Context(), req)
	if resp.GetState() != pb.InstanceState_INSTANCE_STATE_DOWN {
		t.Errorf("without a wake-up: got %v, want DOWN", resp)
	}

	h.standby.wake = &wake{}
	resp = h.Canvass(t.Context(), req)
	if resp.GetState() != pb.InstanceState_INSTANCE_STATE_WARM || !resp.GetWaking() {
		t.Errorf("during a wake-up: got %v, want WARM and waking", resp)
	}
}

// failingCanary is a ready instance whose canary returns err, or times out if that is nil.
type failingCanary struct {
	Instance

	err error
}

func (failingCanary) Probe(context.Context) error { return nil }

func (f failingCanary) Canary(ctx context.Context) error {
	if f.err != nil {
		return f.err
	}
	<-ctx.Done()
	return ctx.Err()
}

func TestCanvass_OnlyACanaryTimeoutNamesTheSetting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for want, err := range map[string]error{
			"'hactl group set speech --promote-timeout 20s')": nil,
			"a canary failed: status 500":                     errors.New("status 500"),
		} {
			h := &Holder{cfg: Config{Instance: failingCanary{err: err}, State: emptyState{}, Clock: clock.Boot{}}}
			h.snap = Snapshot{Known: true, Status: Status{State: pb.InstanceState_INSTANCE_STATE_READY}}

			resp := h.Canvass(t.Context(), &peerpb.CanvassRequest{Group: "speech", ProbeMs: 1000, CanaryMs: 10000})
			if !strings.HasSuffix(resp.GetReason(), want) {
				t.Errorf("got %q, want it to end with %q", resp.GetReason(), want)
			}
		}
	})
}
