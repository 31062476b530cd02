// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"context"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/engine/tracker"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// watch runs feed, which emits events until ctx ends, and reports what the view
// makes of them: after each event and at least once an interval. emit returns
// false when feed has to stop.
func watch(
	ctx context.Context,
	cfg Config,
	v *view,
	report func(Status),
	feed func(ctx context.Context, emit func(event) bool),
) error {
	ctx, cancel := context.WithCancel(ctx)
	events := make(chan event) // never closed; both sides also look at ctx
	done := make(chan struct{})
	defer func() {
		cancel()
		<-done
	}()
	go func() {
		defer close(done)
		feed(ctx, func(e event) bool {
			select {
			case events <- e:
				return true
			case <-ctx.Done():
				return false
			}
		})
	}()
	stalls := tracker.New(cfg.trackerConfig())
	tick := time.NewTicker(v.interval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case e := <-events:
			v.take(e, time.Now())
			tick.Reset(v.interval)
		case <-tick.C:
		}
		status := v.status(time.Now())
		if cfg.Work != nil {
			status = ejectIfStalled(stalls, status, cfg.Work())
		}
		report(status)
	}
}

// ejectIfStalled marks a server whose requests get no output. Only its probes or its own reports can
// lead to a restart.
func ejectIfStalled(stalls *tracker.Tracker, status Status, work evidence.Work) Status {
	now := time.Now()
	probe := preset.Probe{Reach: preset.Answered, State: status.State}
	if status.State != pb.InstanceState_INSTANCE_STATE_READY {
		probe = preset.Probe{Reach: preset.Refused} // this ends a stall
	}
	stalls.Probe(now, probe)
	stalls.Counters(now, preset.Progress{Steps: status.Steps, Hidden: true}, nil)
	stalls.Work(now, work)

	status.Suspicion = stalls.Decision().Suspicion
	if status.Suspicion.Stuck > 0 {
		status.Code = condition.Stalled
		status.Reason = tracker.ReasonStalled
	}
	return status
}
