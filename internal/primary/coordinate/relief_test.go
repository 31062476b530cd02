// SPDX-License-Identifier: Apache-2.0

package coordinate_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// A primary that is put to sleep gives way to a standby that is ready, in good order. One that
// another server would have to be woken for stays.
func TestSleepingPrimary(t *testing.T) {
	t.Parallel()
	const asleep = pb.InstanceState_INSTANCE_STATE_WARM
	cl := newCluster(t, "n1", "n2", "n3")
	cl.sees("n2", asleep)
	cl.lead(1)
	cl.serves("n1")
	cl.server("n1").Set(func(s *holder.Status) { s.State, s.Reason = asleep, "GET /is_sleeping: true" })
	cl.serves("n3")
	tr := cl.newest()
	if tr.GetKind() != pb.TransitionKind_TRANSITION_KIND_SWITCHOVER ||
		tr.GetReason() != "the primary is asleep: GET /is_sleeping: true" ||
		tr.GetDetectedBy() != "leader" {
		t.Errorf("history says %v", tr)
	}
	if !slices.ContainsFunc(cl.server("n1").Calls(), func(c string) bool { return strings.Contains(c, "DRAIN") }) {
		t.Errorf("n1 did not drain: %v", cl.server("n1").Calls())
	}
}

// A primary that has lost its model, and cannot load it any more, gives way to a standby that has
// one.
func TestPrimaryWithoutAModel(t *testing.T) {
	t.Parallel()
	cl := newCluster(t, "n1", "n2")
	cl.lead(1)
	cl.serves("n1")
	cl.server("n1").On(nil, nil, func() error { return errors.New("CUDA error: device lost") })
	cl.server("n1").Set(set(pb.InstanceState_INSTANCE_STATE_LIVE))
	cl.serves("n2")
	tr := cl.newest()
	if tr.GetKind() != pb.TransitionKind_TRANSITION_KIND_SWITCHOVER ||
		tr.GetReason() != "the primary has no model: the model server cannot load its model: CUDA error: device lost" {
		t.Errorf("history says %v", tr)
	}
}

// A node that stops hands over by itself, also if its server has no model just then.
func TestPrimaryWithoutAModel_Stops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t, "n1", "n2")
		cl.lead(1)
		cl.serves("n1")
		n1 := cl.nodes["n1"]
		n1.stream.begin()
		ended := make(chan error, 1)
		go func() { ended <- n1.h.Handoff(t.Context(), patience, election.ReasonStopping) }()
		wait.Until(t, patience, func() error {
			if n1.h.Draining() == nil {
				return errors.New("it does not drain")
			}
			return nil
		})
		cl.server("n1").Set(set(pb.InstanceState_INSTANCE_STATE_LIVE))
		before := cl.canvasses.Load()
		wait.Until(t, patience, func() error {
			if cl.canvasses.Load() < before+4 {
				return errors.New("the leader has not looked at it often enough")
			}
			return nil
		})
		close(n1.stream.ended())
		if err := <-ended; err != nil {
			t.Error(err)
		}
		cl.serves("n2")
		if tr := cl.newest(); tr.GetReason() != election.ReasonStopping {
			t.Errorf("history says %v", tr)
		}
	})
}
