// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// ErrRestart is a model server that can be given another model only by whoever starts it. It
// matches hastate.ErrPrecondition.
var ErrRestart = fmt.Errorf("%w: the model server must be restarted", hastate.ErrPrecondition)

// ErrWhichModel is a load of a model that nobody has named. It matches hastate.ErrPrecondition.
var ErrWhichModel = fmt.Errorf("%w: no model to load is configured", hastate.ErrPrecondition)

// Instance is a model server as its node sees it.
type Instance interface {
	// Info says what the server is and what it can do.
	Info(ctx context.Context) (Info, error)
	// Watch reports the status as soon as it is known, on every change and at
	// least once an interval, until ctx ends; it returns ctx's error. report must
	// not block for long: it delays the next report.
	Watch(ctx context.Context, report func(Status)) error
	// Probe asks the server whether it is READY now, however new the last report is. An error says
	// why it is not, or that it has not answered in the time of a probe.
	Probe(ctx context.Context) error
	// Canary has the server do a small unit of work, for a server that is READY: one whose engine
	// hangs may say that, too. nil also if it can be asked for none, or has too much to do for one.
	Canary(ctx context.Context) error
	// Clock is a reading of the server's own clock, for Promotion.Clock, and how long
	// ago it was received when Clock returned; 0 if the server shows none. If the newest
	// one is older than maxAge, the server is asked until ctx ends; an older reading
	// has to do after that. An error: it could not be asked whether it shows one.
	Clock(ctx context.Context, maxAge time.Duration) (reading uint64, age time.Duration, err error)
	// Load brings a model into memory. ErrPrecondition if the server cannot.
	Load(ctx context.Context, model *pb.ModelRef) error
	// Promote makes the server the primary under an epoch and verifies it. It
	// returns the model that is served, nil if the server does not say.
	Promote(ctx context.Context, p Promotion) (*pb.ModelRef, error)
	// Demote ends primaryship: after a success the server does no more work under
	// the epoch. Demoting a server that is gone succeeds.
	Demote(ctx context.Context, d Demotion) error
	// Close frees the connections. It is idempotent.
	Close() error
}

// Info is what a server says of itself.
type Info struct {
	Engine        string
	EngineVersion string
	Capabilities  []pb.Capability
	// Turns are the patterns of the requests that the server runs once for each Idempotency-Key.
	Turns []string
}

// Has reports whether the server declared a capability.
func (i Info) Has(c pb.Capability) bool { return slices.Contains(i.Capabilities, c) }

// Status is how an instance stands.
type Status struct {
	State pb.InstanceState
	// Gone: the process certainly is gone. State is DOWN then, or FAILED if it is not started
	// again by itself.
	Gone bool
	// Stopped marks a cold standby whose process is stopped on purpose. State is WARM then.
	Stopped bool
	// Role is what the server was told to be, as far as is known.
	Role pb.Role
	// Model is the first model in memory, nil if none is known.
	Model *pb.ModelRef
	// Started is what the server was started with last, if Load starts it anew with another model,
	// whatever its state; else nil.
	Started *pb.ModelRef
	// Models are all models in memory, at most maxModels.
	Models []*pb.ModelRef
	// Variants is evidence.Memory.Variants, for a server that swaps its models. Do not modify it.
	Variants map[string]string
	InFlight uint32
	Queued   uint32
	// Steps grows with each unit of work; 0 for servers that do not count.
	Steps uint64
	// Coarse is set if Steps may stand still while the engine works, as when it counts only
	// finished requests.
	Coarse bool
	// Epoch is the newest that the server has accepted, 0 if none.
	Epoch uint64
	// Reason is why, for people.
	Reason string
	// Code is why, for hastate's own decisions. Other implementations of Instance leave it empty.
	Code condition.Code
	// SpareState is the state of a server on spare GPUs, and otherwise empty.
	SpareState string
	// Cause is the kind of evidence behind State, one of a few words, and Still for how long the
	// engine has certainly made no step with requests running. Only presets have Still, and
	// causes other than silence: see package tracker.
	Cause string
	Still time.Duration
	// Silent is, with State DOWN, for how long a server that had answered has owed an answer: from
	// when the first one was due, so that it does not begin before the server was in trouble. 0 if
	// it is gone. With State FAILED it is for how long nothing has shown that an engine without
	// requests works.
	Silent time.Duration
	// Suspicion is why a server that is READY is ejected.
	Suspicion evidence.Suspicion
	// Disconnects counts the connections to a server of KindGRPC that have ended. When it changes,
	// a new process may be answering, even if the port never closed.
	Disconnects uint64
}

// Promotion is the order to become the primary.
type Promotion struct {
	// Group is "default" if empty.
	Group string
	Epoch uint64
	// Lease is how long it is valid from Clock on; 0: the server is not to count it.
	Lease time.Duration
	// Clock is what the server's own clock showed before Lease was worked out: the server counts
	// from there, however late the order comes; 0: not known, Lease counts from the receipt.
	Clock uint64
	// Model is what is to be served, nil for whatever there is.
	Model *pb.ModelRef
	// Timeout is the time that the server or its hook gets. The call's deadline should be later, so
	// that the result can be verified. With 0, that time is taken from the deadline.
	Timeout time.Duration
	// Draining is set in a renewal while a planned change of the primary waits for the server's work.
	Draining bool
}

// serverContext bounds the server's part of a promotion. probe is the timeout of the verification.
func (p Promotion) serverContext(ctx context.Context, probe time.Duration) (context.Context, context.CancelFunc) {
	if p.Timeout > 0 {
		return context.WithTimeout(ctx, p.Timeout)
	}
	return reserve(ctx, probe)
}

// Demotion is the order to stop being the primary.
type Demotion struct {
	// Group is "default" if empty.
	Group string
	Epoch uint64
	// Mode is ABORT if unspecified.
	Mode pb.DemoteMode
	// Deadline is after what time running work is ended even in DRAIN mode; 0:
	// DefaultDemoteTimeout.
	Deadline time.Duration
	// Idle: whoever brings the server its requests has seen the last of them end. That is believed
	// of a server that does not show its work.
	Idle bool
}

// isReady is the error of a probe of a server that is to be READY.
func isReady(state pb.InstanceState, reason string) error {
	if state == pb.InstanceState_INSTANCE_STATE_READY {
		return nil
	}
	return fmt.Errorf("%w: the model server is not healthy: %s", hastate.ErrPrecondition, text(reason))
}

func (p Promotion) checked() (Promotion, error) {
	p.Group = cmp.Or(p.Group, hastate.DefaultGroup)
	if p.Epoch == 0 {
		return p, fmt.Errorf("%w: a promotion needs the epoch of its grant, not 0", hastate.ErrInvalid)
	}
	if p.Lease < 0 || (p.Lease > 0 && p.Lease < time.Millisecond) || p.Lease.Milliseconds() > math.MaxUint32 {
		return p, fmt.Errorf("%w: lease %v of a promotion must be 0 or between 1ms and 49 days",
			hastate.ErrInvalid, p.Lease)
	}
	return p, nil
}

func (d Demotion) checked() (Demotion, error) {
	d.Group = cmp.Or(d.Group, hastate.DefaultGroup)
	if d.Mode == pb.DemoteMode_DEMOTE_MODE_UNSPECIFIED {
		d.Mode = pb.DemoteMode_DEMOTE_MODE_ABORT
	}
	d.Deadline = cmp.Or(d.Deadline, DefaultDemoteTimeout)
	if d.Epoch == 0 {
		return d, fmt.Errorf("%w: a demotion needs the epoch being revoked, not 0", hastate.ErrInvalid)
	}
	if d.Deadline < time.Millisecond || d.Deadline.Milliseconds() > math.MaxUint32 {
		return d, fmt.Errorf("%w: deadline %v of a demotion must be between 1ms and 49 days",
			hastate.ErrInvalid, d.Deadline)
	}
	return d, nil
}
