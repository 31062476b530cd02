// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/engine/tracker"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// DefaultPresetTimeout is Config.Timeout for presets: a saturated server answers slowly.
const DefaultPresetTimeout = 5 * time.Second

// attached is an unmodified server that is spoken to in its dialect.
type attached struct {
	cfg    Config
	limits tracker.Limits
	server preset.Server
	// broken is preset.Config.Broken. It is nil unless probes are the only evidence.
	broken chan struct{}
	// ownCanary sends the request of Canary.Path. It is nil without one.
	ownCanary preset.Server
	guard     *guard
	// worked is when a canary has passed that the next promotion need not repeat; nil: none has.
	worked atomic.Pointer[time.Time]
	// canaryTook is how long the last canary of Watch took, in nanoseconds, or 0 if it did not pass.
	canaryTook atomic.Int64
	// abandoned counts canaries that were given up, beside those of Watch, which has to hear of
	// them.
	abandoned atomic.Uint32
	// unsupported is the error of a canary that the model could not take, until Watch picks it up.
	unsupported atomic.Pointer[error]
	// tested is the result of the last canary other than those of Watch, until Watch picks it up.
	tested atomic.Pointer[error]
	// preparedAt is when a Load found nothing to load; nil after the next Load or promotion.
	preparedAt atomic.Pointer[time.Time]
	// probing counts the canaries in flight, other than those of Watch.
	probing atomic.Int32
	// activity is what Watch last saw of the work for clients.
	activity atomic.Pointer[tracker.Activity]
	// lastMemory is what the last Watch knew when it ended, or nil.
	lastMemory atomic.Pointer[memory]
	// baselinePath and setup are the arguments of KeepBaseline, or zero.
	baselinePath string
	setup        func() string
	// checks is read-locked by the health checks and canaries of Watch, and locked by transition.
	checks sync.RWMutex
	// slept is set from a Suspend until Watch has judged a health check that came after it.
	slept atomic.Bool
	// sleepFailure is why the last Suspend failed, or nil.
	sleepFailure atomic.Pointer[string]
}

// worksOn is for how long a canary that has passed stands for another: a promotion follows it at
// once, unless the old primary has requests to finish.
const worksOn = time.Second

// limits are those of the tracker.
func (c Config) limits() tracker.Limits {
	return tracker.Limits{
		Interval: c.Interval, Probes: c.FailAfter, Decode: c.Stall.Decode, Prefill: c.Stall.Prefill, Idle: c.Stall.Idle,
		Canaries: c.Canary.Failures, CanaryEvery: c.Canary.Interval, Blind: c.Canary.Blind || c.Canary.Path != "",
	}.WithDefaults()
}

// isPreset reports whether the server is attached by a preset, known or not.
func (c Config) isPreset() bool { return c.Kind != KindGRPC && c.Kind != KindHTTP && c.Kind != KindTCP }

// isOnlyProbed reports whether the user has left the server's health to its URL or its port alone.
func (c Config) isOnlyProbed() bool {
	return (c.Kind == KindHTTP || c.Kind == KindTCP) && c.Stall == Stall{} && c.Canary == Canary{}
}

// isPlain reports whether the server's kind has neither counters nor a canary.
func (c Config) isPlain() bool {
	return c.Server == nil && (c.Kind == KindHTTP || c.Kind == KindTCP || c.Kind == "grpc-health")
}

// presetOnly are the settings that only presets have, with what is set of them.
func (c Config) presetOnly() []string {
	var set []string
	http := c.Kind == KindHTTP // has some of them
	for _, f := range []struct {
		name string
		set  bool
	}{
		{"model", c.Model != ""},
		{"metrics", c.Metrics != ""},
		{"ca", c.CAFile != "" && !http},
		{"server_name", c.ServerName != "" && !http},
		{"api_key_file", c.KeyFile != "" && !http},
		{"stall", c.Stall != Stall{} && c.Kind == KindGRPC},
		{"canary", c.Canary != Canary{} && c.Kind == KindGRPC},
	} {
		if f.set {
			set = append(set, f.name)
		}
	}
	return set
}

// validatePreset says what is wrong with the settings of a server that is attached by its
// preset.
func (c Config) validatePreset() error {
	var errs []error
	silences := c.Server != nil
	if c.Server == nil {
		p, err := preset.Find(c.Kind)
		if err != nil {
			return fmt.Errorf("unknown kind %q: use grpc, http or tcp, or a preset: %s",
				c.Kind, strings.Join(preset.Names(), ", "))
		}
		silences = p.Silence != ""
		if c.Target == "" {
			errs = append(errs,
				fmt.Errorf("kind %s needs a target (the server's address), such as http://127.0.0.1:8000", c.Kind))
		} else if s, err := c.openPreset(nil); err != nil { // it knows what it needs
			errs = append(errs, err)
		} else {
			errs = append(errs, s.Close())
		}
	}
	if len(c.Dial) > 0 {
		errs = append(errs, fmt.Errorf("dial options are for kind grpc, not %s", c.Kind))
	}
	if !silences && len(c.Hooks.Demote) == 0 && !c.Killable {
		errs = append(errs, fmt.Errorf("a server of kind %s cannot be told to end its work (abort requests) after "+
			"demotion: put it on loopback behind this node's gate (--gate-listen), "+
			"start it under this node ('hanode run -- CMD'), which can kill it, "+
			"or give a demote hook that restarts it, "+
			"such as a script with 'systemctl stop S && systemctl start --no-block S'",
			c.Kind))
	}
	return errors.Join(append(errs, c.limits().Validate())...)
}

// openPreset opens what speaks with the server. It does not talk to it yet. broken is
// preset.Config.Broken.
func (c Config) openPreset(broken chan struct{}) (preset.Server, error) {
	return preset.Open(c.Kind, preset.Config{
		Target: c.Target, Model: c.Model, Metrics: c.Metrics, Timeout: c.Timeout,
		CAFile: c.CAFile, ServerName: c.ServerName, KeyFile: c.KeyFile, Strict: c.isOnlyProbed(), Broken: broken,
	})
}

// openAttached opens the preset's connection.
func openAttached(cfg Config) (*attached, error) {
	var broken chan struct{}
	if cfg.isOnlyProbed() {
		broken = make(chan struct{}, 1)
	}
	server := cfg.Server
	if server == nil {
		var err error
		if server, err = cfg.openPreset(broken); err != nil {
			return nil, fmt.Errorf("%w: instance: %w", hastate.ErrInvalid, err)
		}
	}
	a := &attached{cfg: cfg, limits: cfg.limits(), server: server, broken: broken, guard: newGuard()}

	switch {
	case cfg.Canary.Path != "":
		var err error
		a.ownCanary, err = cfg.openOwnCanary()
		if err != nil {
			return nil, errors.Join(fmt.Errorf("%w: instance: %w", hastate.ErrInvalid, err), server.Close())
		}
	case cfg.isPlain():
		a.limits.CanaryEvery = -1 // there is no request to send
	}
	return a, nil
}

func (a *attached) Info(context.Context) (Info, error) { return Info{Engine: a.cfg.Kind}, nil }

func (a *attached) Close() error {
	if a.ownCanary != nil {
		return errors.Join(a.ownCanary.Close(), a.server.Close())
	}
	return a.server.Close()
}

// Clock: such a server counts no lease.
func (a *attached) Clock(context.Context, time.Duration) (uint64, time.Duration, error) {
	return 0, 0, nil
}

// Load brings a model into memory, or wakes a server that sleeps.
func (a *attached) Load(ctx context.Context, model *pb.ModelRef) error {
	ctx, cancel := retry.DefaultTimeout(ctx, DefaultLoadTimeout)
	defer cancel()
	l := a.probe(ctx)
	if a.guard.mark(Status{}).Role != pb.Role_ROLE_PRIMARY && a.nothingToLoad(ctx, l, model) {
		now := time.Now()
		a.preparedAt.Store(&now)
		return nil
	}
	a.preparedAt.Store(nil)
	if l.State == pb.InstanceState_INSTANCE_STATE_WARM && !lacksDigest(model, l.Models) {
		return a.wake(ctx)
	}
	if err := a.load(ctx, model); err != nil {
		return err
	}
	// A model may load well and fail each request. Nobody would notice that at a standby.
	ctx, cancel = context.WithTimeout(ctx, a.limits.Unanswered())
	defer cancel()
	if err := a.verify(ctx); err != nil {
		return fmt.Errorf("%w: instance %s loaded the model, but a canary failed: %w",
			hastate.ErrPrecondition, a.cfg.Target, err)
	}
	return nil
}

// load loads a model; nil: the configured one.
func (a *attached) load(ctx context.Context, model *pb.ModelRef) error {
	if model.GetName() == "" && model.GetDigest() == "" {
		if a.cfg.Model == "" {
			return fmt.Errorf(
				"%w: instance %s has no model in memory: specify one with --instance-model or hactl group set --model",
				ErrWhichModel, a.cfg.Target,
			)
		}
		model = &pb.ModelRef{Name: a.cfg.Model}
	}
	return a.told("load a model", a.server.Load(ctx, model))
}

// told is the error of an order: what a server cannot do is a precondition.
func (a *attached) told(what string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, preset.ErrUnsupported):
		return fmt.Errorf("%w: instance %s cannot be told to %s: %w", hastate.ErrPrecondition, a.cfg.Target, what, err)
	}
	return fmt.Errorf("tell instance %s to %s: %w", a.cfg.Target, what, err)
}

// probe asks the server once, within the timeout of a probe.
func (a *attached) probe(ctx context.Context) preset.Probe {
	ctx, cancel := context.WithTimeout(ctx, a.cfg.Timeout)
	defer cancel()
	return a.server.Probe(ctx)
}

// Probe implements Instance.
func (a *attached) Probe(ctx context.Context) error {
	l := a.probe(ctx)
	if a.prepared(l.State) {
		return nil
	}
	return isReady(l.State, l.Reason)
}

// Canary implements Instance.
func (a *attached) Canary(ctx context.Context) error {
	if a.needsNoCanary() {
		return nil
	}
	return a.SendCanary(ctx)
}

// SendCanary is Canary, but lets no client's success stand in for it. It is for measuring a speed.
func (a *attached) SendCanary(ctx context.Context) error {
	if a.canariesOff() || a.isStillPrepared(ctx) {
		return nil
	}
	call, cancel := context.WithTimeout(ctx, a.limits.Idle)
	defer cancel()

	// A switchover must not leave a working primary for a busy server that may be hung.
	// If its canary needs more time than there is, the last health check has to do.
	excuse := whenProgressing
	if a.ownCanaryNeedsLonger(call) {
		excuse = whenBusy
	}
	err := a.runCanary(call, excuse, func(ctx context.Context) error { return preset.Nudge(ctx, a.canarySender()) })
	if err != nil && call.Err() != nil && ctx.Err() == nil {
		err = fmt.Errorf("no response within %v (if it is only slow, raise stall.idle): %w", a.limits.Idle, err)
	}

	// A promotion would only wait for an excused canary of Canary.Path, and then excuse it too.
	accepted := err == nil || (a.ownCanary != nil && errors.Is(err, preset.ErrBusy))
	if _, asleep := a.canarySender().(preset.Nudger); accepted && !asleep {
		now := time.Now()
		a.worked.Store(&now)
	}
	return a.proof(err)
}

// isStillPrepared probes a server for which Load has found nothing to do, and reports whether that
// still holds.
func (a *attached) isStillPrepared(ctx context.Context) bool {
	return a.preparedAt.Load() != nil && a.prepared(a.probe(ctx).State)
}

// proof is the error of a canary if it proves that the server cannot serve: one without canaries,
// or with too much to do for one, has no better word to give than that it is READY.
func (a *attached) proof(err error) error {
	if a.mayNotFit(err) {
		a.unsupported.Store(new(tracker.NeverPassed(err)))
		return nil
	}
	if errors.Is(err, preset.ErrUnsupported) && a.hasCanary() {
		a.unsupported.Store(&err)
	}
	if errors.Is(err, preset.ErrUnsupported) || errors.Is(err, preset.ErrBusy) {
		return nil
	}
	return err
}

// lacksDigest reports whether a digest is asked for, and the models in memory show others only.
func lacksDigest(asked *pb.ModelRef, models []*pb.ModelRef) bool {
	want := asked.GetDigest()
	shown := false
	for _, m := range models {
		if m.GetDigest() == want {
			return false
		}
		shown = shown || m.GetDigest() != ""
	}
	return want != "" && shown
}
