// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"context"
	"fmt"

	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/engine/tracker"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// memory is what one Watch of a server leaves to the next, which is of its next process.
type memory struct {
	tracker *tracker.Tracker
	// key says what the tracker's baseline is for, and hasKey is set once a model was seen.
	key    BaselineKey
	hasKey bool
	record BaselineRecord
}

// trackerConfig returns what a tracker needs to know about the server.
func (c Config) trackerConfig() tracker.Config {
	limits := c.limits()
	if c.Canary.Path == "" && (c.isPlain() || c.Kind == KindGRPC) {
		limits.CanaryEvery = -1 // there is no request to send
	}
	return tracker.Config{
		Limits:       limits,
		TrustsCanary: c.Canary.Path != "" || c.Server != nil || kinds.Of(c.Kind).Generic,
		Replays:      c.Canary.Interval >= 0 && !c.isOnlyProbed(),
		OnlyProbed:   c.isOnlyProbed(),
		SmallCache:   !kinds.Of(c.Kind).PagedCache,
		Gated:        c.Work != nil && c.Fence == FenceGate,
		IdleIsSet:    c.Stall.Idle != 0,
		StallIsSet:   c.Stall.Prefill != 0 || c.Stall.Decode != 0,
	}
}

// KeepBaseline implements BaselineKeeper.
func (a *attached) KeepBaseline(path string, setup func() string) {
	a.baselinePath = path
	a.setup = setup
}

// takeMemory returns the memory for a new Watch.
func (a *attached) takeMemory() *memory {
	if last := a.lastMemory.Swap(nil); last != nil {
		last.tracker.NewProcess()
		return last
	}
	first := &memory{tracker: tracker.New(a.cfg.trackerConfig())}
	if a.baselinePath != "" {
		first.record = ReadBaseline(a.baselinePath)
	}
	return first
}

// followModel gives the tracker the baseline of the model that a READY server has.
func (w *watching) followModel() {
	var model *pb.ModelRef
	if len(w.models) > 0 {
		model = w.models[0]
	}
	key := BaselineKey{Model: model.GetName(), Setup: fmt.Sprintf("%q %q", model.GetVersion(), model.GetDigest())}
	if w.setup != nil {
		key.Setup += w.setup()
	}
	if w.hasKey && key == w.key {
		return
	}

	known := w.record.For(key)
	if !w.hasKey { // a promotion may have been quicker than the first probe
		known.CanaryPassed = known.CanaryPassed || w.tracker.Baseline().CanaryPassed
	}
	w.key = key
	w.hasKey = true
	w.tracker.NewModel(known)
}

// rememberBaseline has the tracker's baseline stored if it has changed.
func (w *watching) rememberBaseline() {
	known := w.tracker.Baseline()
	if !w.hasKey || known == w.remembered || known == (tracker.Baseline{}) {
		return
	}
	w.remembered = known
	w.record = NewBaselineKeeper(w.key, known)
	select {
	case <-w.unsaved: // an older one has not been written yet
	default:
	}
	w.unsaved <- w.record
}

// saveBaselines writes the file, so that a slow disk delays no health check.
func (w *watching) saveBaselines(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case record := <-w.unsaved:
			if err := WriteBaseline(w.baselinePath, record); err != nil {
				w.cfg.Logger.Warn("cannot store the model server's baseline speed", "error", err)
			}
		}
	}
}
