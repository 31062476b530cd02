// SPDX-License-Identifier: Apache-2.0

package holder_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/primary/holder/holdertest"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// A primary without a model is told to load it, if a standby has one, and is of no use only if that
// fails again and again.
func TestBarePrimary(t *testing.T) {
	const live, ready = pb.InstanceState_INSTANCE_STATE_LIVE, pb.InstanceState_INSTANCE_STATE_READY
	const bareAfter = 50 * time.Millisecond
	broken := errors.New("out of memory")
	never := func(context.Context, int32) error {
		t.Error("loaded for nothing")
		return broken
	}
	for _, c := range []struct {
		name string
		load func(ctx context.Context, tries int32) error
		// canary is its error.
		canary error
		// standby is how another instance stands; after is how this one does in the end, unable: it
		// has been given up.
		standby, after pb.InstanceState
		unable         bool
		// paused: the group is.
		paused bool
	}{
		{
			name:    "each load fails",
			standby: ready,
			after:   live,
			unable:  true,
			load:    func(context.Context, int32) error { return broken },
		},
		{name: "the next load works", standby: ready, after: ready, load: func(_ context.Context, tries int32) error {
			if tries == 1 {
				return broken
			}
			return nil
		}},
		{
			name:    "it takes too long",
			standby: ready,
			after:   live,
			unable:  true,
			load:    func(ctx context.Context, _ int32) error { return holdertest.Hang(ctx) },
		},
		{
			name:    "it waits behind requests",
			standby: ready,
			after:   live,
			load:    func(context.Context, int32) error { return context.DeadlineExceeded },
		},
		{
			name:    "nobody knows which model",
			standby: ready,
			after:   live,
			load:    func(context.Context, int32) error { return adapter.ErrWhichModel },
		},
		{
			name:    "it cannot be told to, and answers",
			standby: ready,
			after:   live,
			load:    func(context.Context, int32) error { return preset.ErrUnsupported },
		},
		{
			name:    "it cannot be told to, nor answers",
			standby: ready,
			after:   live,
			unable:  true,
			canary:  broken,
			load:    func(context.Context, int32) error { return preset.ErrUnsupported },
		},
		{name: "nobody else has one", standby: live, after: live, load: never},
		{name: "somebody works on it", standby: ready, after: live, paused: true, load: never},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := newStand(t, slow(), nil, nil, func(cfg *holder.Config) { cfg.BareAfter = bareAfter })
			s.grant(7)
			s.phase(serving)
			s.log.Commit(&pb.Command{Op: &pb.Command_ReportInstance{ReportInstance: &pb.ReportInstance{
				Instance: &pb.Instance{Group: "g", NodeId: "n2", State: c.standby},
			}}})
			s.log.Change("g", func(g *pb.Group) { g.Paused = c.paused })
			idle := c.paused || c.standby != ready
			var loads atomic.Int32
			s.server.OnLoad(func(ctx context.Context) error { return c.load(ctx, loads.Add(1)) })
			s.server.OnCanary(func(context.Context) error { return c.canary })
			s.server.Set(func(st *holder.Status) { st.State, st.Models = live, nil })
			begun := time.Now()
			wait.Until(t, patience, func() error {
				r := s.h.Canvass(t.Context(), nil)
				if r.GetState() != c.after || r.GetUnwilling() != c.unable {
					return fmt.Errorf("it stands as %v", r)
				}
				if !idle && !slices.Contains(s.server.Calls(), "load") {
					return errors.New("it was not told to load its model")
				}
				if idle && time.Since(begun) < 5*bareAfter {
					return errors.New("it may be told to load it yet")
				}
				return nil
			})
			if _, ok := s.h.Primary(); !ok {
				t.Error("it has lost its lease")
			}
		})
	}
}
