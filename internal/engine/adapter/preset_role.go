// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/preset"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Promote runs the hook if there is one, makes the server READY with the asked model, and has
// it answer a canary.
func (a *attached) Promote(ctx context.Context, pr Promotion) (*pb.ModelRef, error) {
	pr, err := pr.checked()
	if err != nil {
		return nil, err
	}
	ctx, cancel := retry.DefaultTimeout(ctx, DefaultPromoteTimeout)
	defer cancel()
	order, finish, err := a.guard.promote(ctx, pr.Group, pr.Epoch)
	if err != nil {
		return nil, fmt.Errorf("promote instance %s: %w", a.cfg.Target, err)
	}
	served, err := a.promote(order, pr)
	a.preparedAt.Store(nil)
	if over := finish(err); over != nil {
		err = over
	}
	if err != nil {
		return nil, fmt.Errorf("promote instance %s: %w", a.cfg.Target, err)
	}
	return served, nil
}

func (a *attached) promote(ctx context.Context, pr Promotion) (*pb.ModelRef, error) {
	if len(a.cfg.Hooks.Promote) > 0 {
		a.worked.Store(nil)
		call, cancel := pr.serverContext(ctx, a.cfg.Timeout)
		defer cancel()
		if err := runHook(call, a.cfg.Hooks.Promote, orderOfPromotion(pr)); err != nil {
			return nil, err
		}
	}
	l, err := a.ready(ctx, pr.Model)
	if err != nil {
		return nil, err
	}
	if l.State == pb.InstanceState_INSTANCE_STATE_LIVE {
		return servedOf(pr.Model, nil) // with nothing to load there is no canary
	}
	// READY is what it says itself.
	worked := a.worked.Swap(nil)
	if (worked == nil || time.Since(*worked) > worksOn) && !a.needsNoCanary() {
		if err := a.verify(ctx); err != nil {
			return nil, fmt.Errorf("%w: the model server reports READY, but a canary failed: %w",
				hastate.ErrPrecondition, err)
		}
	}
	return servedOf(pr.Model, modelsOf(l.Models))
}

// servedOf finds the model that is served. A server that shows no digests is not asked for one:
// what it answers with has none.
func servedOf(asked *pb.ModelRef, models []*pb.ModelRef) (*pb.ModelRef, error) {
	if lacksDigest(asked, models) || asked.GetDigest() == "" {
		return matchModel(asked, nil, models)
	}
	var first *pb.ModelRef
	for _, m := range models {
		if m.GetDigest() == asked.GetDigest() || m.GetDigest() == "" && m.GetName() == asked.GetName() {
			return m, nil
		}
		if first == nil {
			first = m
		}
	}
	return first, nil
}

// ready waits until the server is READY with the asked model, or has nothing to load, and returns
// that probe. It is woken, or told to load, once.
func (a *attached) ready(ctx context.Context, model *pb.ModelRef) (preset.Probe, error) {
	told := false
	once := func(order func(context.Context) error) error {
		if told {
			return nil // it takes its time
		}
		told = true
		a.worked.Store(nil)
		return order(ctx)
	}
	for {
		l := a.probe(ctx)
		var err error
		switch {
		case l.Reach == preset.Refused || l.State == pb.InstanceState_INSTANCE_STATE_FAILED || l.NeedsKey,
			a.cfg.isOnlyProbed() && l.State != pb.InstanceState_INSTANCE_STATE_READY:
			return l, fmt.Errorf("%w: the model server is not healthy: %s", hastate.ErrPrecondition, text(l.Reason))
		case l.State == pb.InstanceState_INSTANCE_STATE_READY && !lacksDigest(model, l.Models),
			a.nothingToLoad(ctx, l, model):
			return l, nil
		case l.State == pb.InstanceState_INSTANCE_STATE_WARM:
			err = once(a.wake)
		case l.State == pb.InstanceState_INSTANCE_STATE_LIVE, l.State == pb.InstanceState_INSTANCE_STATE_READY:
			err = once(func(ctx context.Context) error { return a.load(ctx, model) })
		}
		if err != nil {
			return l, err
		}
		if retry.Sleep(ctx, min(a.cfg.Interval, 100*time.Millisecond)) != nil {
			return l, &hastate.OutcomeUnknownError{
				Reason: "timed out waiting for the model server to be READY: " + text(l.Reason),
			}
		}
	}
}

// Demote runs the hook if there is one. Otherwise it has the server end its work, unless the gate
// is the fence. If the server cannot, Demote fails and the server has to be killed.
func (a *attached) Demote(ctx context.Context, d Demotion) error {
	d, err := d.checked()
	if err != nil {
		return err
	}
	// The work ends at the deadline; that it has may take as long to say as a probe.
	end := time.Now().Add(d.Deadline)
	ctx, cancel := context.WithDeadline(ctx, end.Add(a.cfg.Timeout))
	defer cancel()
	finish, err := a.guard.demote(ctx, d.Group, d.Epoch)
	if err != nil {
		return fmt.Errorf("demote instance %s: %w", a.cfg.Target, err)
	}
	err = a.demote(ctx, d, end)
	finish(err)
	if err != nil {
		return fmt.Errorf("demote instance %s: %w", a.cfg.Target, err)
	}
	return nil
}

func (a *attached) demote(ctx context.Context, d Demotion, end time.Time) error {
	if len(a.cfg.Hooks.Demote) > 0 {
		ctx, cancel := context.WithDeadline(ctx, end)
		defer cancel()
		call, cancelCall := reserve(ctx, min(a.cfg.Timeout, 100*time.Millisecond))
		defer cancelCall()
		return runHook(call, a.cfg.Hooks.Demote, orderOfDemotion(d))
	}
	if a.cfg.Fence == FenceGate {
		return nil // the gate has canceled the server's requests and forwards no new ones
	}
	mayDrain := d.Mode == pb.DemoteMode_DEMOTE_MODE_DRAIN && !a.cfg.isOnlyProbed()
	drained := mayDrain && a.drain(ctx, end, d.Idle)
	err := a.server.Silence(ctx)
	// Who has finished its work need not be killed for that, and load its model anew. The counters
	// of an engine that hangs may not show what it has: a canary says that it does not.
	if errors.Is(err, preset.ErrUnsupported) && drained && a.confirmIdle(ctx) && a.drain(ctx, end, d.Idle) {
		return nil
	}
	return a.told("end its work", err)
}

// drain waits until the server has no work any more, at most until end, and reports whether that is
// so. One that does not show its work is given all of the time, unless it is known to be idle.
func (a *attached) drain(ctx context.Context, end time.Time, idle bool) bool {
	ctx, cancel := context.WithDeadline(ctx, end)
	defer cancel()
	for {
		if a.idle(ctx, idle) {
			return true
		}
		if retry.Sleep(ctx, min(a.cfg.Interval, 50*time.Millisecond)) != nil {
			return false
		}
	}
}

// idle reports whether the server shows that it has no work; of one that cannot show it, what is
// known of it.
func (a *attached) idle(ctx context.Context, known bool) bool {
	p, err := a.server.Progress(ctx)
	if !errors.Is(err, preset.ErrUnsupported) {
		return err == nil && p.Running+p.Queued == 0
	}
	if i, ok := a.server.(preset.Idler); ok {
		idle, err := i.Idle(ctx)
		return err == nil && idle
	}
	return known
}
