// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"context"
	"fmt"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/engine/tracker"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// probed is an unmodified server: a probe says how it is, hooks give it its
// role.
type probed struct {
	cfg  Config
	addr string
	// probe takes one look; it ends within cfg.Timeout.
	probe func(ctx context.Context) event
	// wake has a token when something happened that calls for a look now.
	wake chan struct{}
	// free drops idle connections.
	free  func()
	guard *guard
}

func openProbed(cfg Config) (*probed, error) {
	addr, err := cfg.address()
	if err != nil {
		return nil, fmt.Errorf("%w: instance: %w", hastate.ErrInvalid, err)
	}
	p := &probed{cfg: cfg, addr: addr, wake: make(chan struct{}, 1), free: func() {}, guard: newGuard()}
	if cfg.Kind == KindTCP {
		p.probe = p.probeTCP
		return p, nil
	}
	h, err := newHTTPProbe(cfg, addr, p.wake)
	if err != nil {
		return nil, fmt.Errorf("instance: %w", err)
	}
	p.probe = h.probe
	p.free = h.client.CloseIdleConnections
	return p, nil
}

func (p *probed) Info(context.Context) (Info, error) { return Info{Engine: p.cfg.Kind}, nil }

func (p *probed) Load(context.Context, *pb.ModelRef) error {
	return fmt.Errorf("%w: instance %s of kind %s cannot load a model on request: specify the model at startup",
		hastate.ErrPrecondition, p.cfg.Target, p.cfg.Kind)
}

func (p *probed) Close() error {
	p.free()
	return nil
}

func (p *probed) Watch(ctx context.Context, report func(Status)) error {
	v := &view{interval: p.cfg.Interval, failAfter: p.cfg.FailAfter}
	return watch(ctx, p.cfg, v, func(st Status) {
		// A server that shuts down in good order refuses connections and works on: that
		// its port is closed is not the end of its process, and nothing else is seen of it.
		st.Gone = false
		if st.Silent > 0 {
			st.Cause = tracker.CauseSilent
		}
		report(p.guard.mark(st))
	}, p.feed)
}

// minWake and wakeRate bound the looks that broken connections call for: some
// servers close every connection after one answer.
const (
	minWake  = 200 * time.Millisecond
	wakeRate = 5
)

// feed probes once an interval, and sooner when the idle connection of a server that has answered
// breaks; then after minWake or a fraction of the interval at the earliest. A look that failed may
// have broken its connection itself: the next one comes in its time, or a moment of trouble would
// count as several.
func (p *probed) feed(ctx context.Context, emit func(event) bool) {
	for {
		e := p.probeUnlessServing(ctx)
		if ctx.Err() != nil || !emit(e) {
			return
		}
		first := min(p.cfg.Interval/wakeRate, minWake)
		wake := p.wake
		if e.kind != heard {
			wake = nil
		}
		if retry.Sleep(ctx, first) != nil || retry.SleepOrWake(ctx, p.cfg.Interval-first, wake) != nil {
			return
		}
	}
}

// probeUnlessServing probes the server. A probe without a response does not count if a client has
// had one meanwhile: a server may leave probes waiting behind its work.
func (p *probed) probeUnlessServing(ctx context.Context) event {
	if p.cfg.Work == nil {
		return p.probe(ctx)
	}
	before := p.cfg.Work()
	e := p.probe(ctx)
	after := p.cfg.Work()

	hasServed := after.Responses != before.Responses || after.Output != before.Output
	if e.kind == failed && hasServed {
		return event{kind: heard, status: Status{State: pb.InstanceState_INSTANCE_STATE_READY}}
	}
	return e
}

// probeTCP: a connection that is accepted is READY.
func (p *probed) probeTCP(ctx context.Context) event {
	where, err := look(ctx, p.addr, p.cfg.Timeout)
	switch where {
	case accepted:
		return event{kind: heard, status: Status{State: pb.InstanceState_INSTANCE_STATE_READY}}
	case refused:
		return event{kind: gone, reason: text(err.Error())}
	}
	return event{kind: failed, reason: text(err.Error())}
}

// Clock: such a server counts no lease.
func (p *probed) Clock(context.Context, time.Duration) (uint64, time.Duration, error) {
	return 0, 0, nil
}

// Promote runs the hook, if there is one, and then takes a fresh look.
func (p *probed) Promote(ctx context.Context, pr Promotion) (*pb.ModelRef, error) {
	pr, err := pr.checked()
	if err != nil {
		return nil, err
	}
	ctx, cancel := retry.DefaultTimeout(ctx, DefaultPromoteTimeout)
	defer cancel()
	hook, finish, err := p.guard.promote(ctx, pr.Group, pr.Epoch)
	if err != nil {
		return nil, fmt.Errorf("promote instance %s: %w", p.cfg.Target, err)
	}
	err = p.promote(hook, pr)
	if over := finish(err); over != nil {
		err = over
	}
	if err != nil {
		return nil, fmt.Errorf("promote instance %s: %w", p.cfg.Target, err)
	}
	return nil, nil //nolint:nilnil // such a server does not say which model it serves
}

func (p *probed) promote(ctx context.Context, pr Promotion) error {
	if len(p.cfg.Hooks.Promote) > 0 {
		call, cancel := pr.serverContext(ctx, p.cfg.Timeout)
		defer cancel()
		if err := runHook(call, p.cfg.Hooks.Promote, orderOfPromotion(pr)); err != nil {
			return err
		}
	}
	return p.Probe(ctx)
}

// Probe implements Instance. Of a port alone it finds out only that something listens: the kernel
// answers for a process that is stopped.
func (p *probed) Probe(ctx context.Context) error {
	e := p.probe(ctx)
	return isReady(e.status.State, e.reason)
}

// Canary implements Instance: nothing is known of how to ask for work.
func (p *probed) Canary(context.Context) error { return nil }

// Demote runs the hook, also if the port refuses: only the hook knows whether the
// server has stopped working.
func (p *probed) Demote(ctx context.Context, d Demotion) error {
	d, err := d.checked()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, d.Deadline)
	defer cancel()
	finish, err := p.guard.demote(ctx, d.Group, d.Epoch)
	if err != nil {
		return fmt.Errorf("demote instance %s: %w", p.cfg.Target, err)
	}
	err = p.demote(ctx, d)
	finish(err)
	if err != nil {
		return fmt.Errorf("demote instance %s: %w", p.cfg.Target, err)
	}
	return nil
}

func (p *probed) demote(ctx context.Context, d Demotion) error {
	if len(p.cfg.Hooks.Demote) == 0 {
		if p.cfg.Fence == FenceGate {
			return nil // the gate has canceled the server's requests and forwards no new ones
		}
		return fmt.Errorf("%w: there is no demote hook: the process must be killed", preset.ErrUnsupported)
	}
	call, cancel := reserve(ctx, min(p.cfg.Timeout, 100*time.Millisecond))
	defer cancel()
	return runHook(call, p.cfg.Hooks.Demote, orderOfDemotion(d))
}
