// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/proc"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// guard keeps the epoch for a server that knows none, lets one hook run at a
// time, and lets a demotion end a promotion that is under way.
type guard struct {
	// turn holds a token while a hook runs.
	turn chan struct{}

	mu sync.Mutex // guards all below
	// newest is the highest epoch seen; over: it is being, or was, demoted.
	newest uint64
	over   bool
	// role is what the last hook that succeeded under newest has made of the server;
	// unspecified if none has: a hook that failed proves nothing.
	role pb.Role
	// end ends the promotion under way; nil if there is none.
	end context.CancelFunc
}

func newGuard() *guard { return &guard{turn: make(chan struct{}, 1)} }

// pass gives the turn to the next hook when the one before, which ended with err, is dead. One that
// hangs in the kernel may take for ever: there is no other one meanwhile, which would hang there,
// too.
func (g *guard) pass(err error) {
	var hung *proc.HungError
	if !errors.As(err, &hung) {
		<-g.turn
		return
	}
	go func() {
		<-hung.Ended
		<-g.turn
	}()
}

// promote begins a promotion. finish must be called with its error;
// its result says whether a success still counts.
func (g *guard) promote(
	ctx context.Context,
	group string,
	epoch uint64,
) (hook context.Context, finish func(error) error, err error) {
	select {
	case g.turn <- struct{}{}:
	case <-ctx.Done():
		return nil, nil, fmt.Errorf("wait for the previous hook: %w", ctx.Err())
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if err := g.refusal(group, epoch); err != nil {
		<-g.turn
		return nil, nil, err
	}
	if epoch > g.newest {
		g.newest = epoch
		g.over = false
		g.role = pb.Role_ROLE_UNSPECIFIED
	}
	hook, cancel := context.WithCancel(ctx)
	g.end = cancel
	return hook, func(failed error) error {
		cancel()
		g.mu.Lock()
		defer g.mu.Unlock()
		g.end = nil
		g.pass(failed)
		if err := g.refusal(group, epoch); err != nil {
			return err
		}
		if failed == nil {
			g.role = pb.Role_ROLE_PRIMARY
		}
		return nil
	}, nil
}

// refusal is the error for an epoch that may not act. mu must be held.
func (g *guard) refusal(group string, epoch uint64) error {
	if epoch < g.newest || (epoch == g.newest && g.over) {
		return &hastate.FencedError{Group: group, Epoch: epoch, NewestEpoch: g.newest}
	}
	return nil
}

// demote ends an epoch for good, ends a promotion under way and waits until its
// hook is dead. finish must be called with the error of the demotion.
func (g *guard) demote(ctx context.Context, group string, epoch uint64) (finish func(error), err error) {
	g.mu.Lock()
	if epoch < g.newest {
		g.mu.Unlock()
		return nil, &hastate.FencedError{Group: group, Epoch: epoch, NewestEpoch: g.newest}
	}
	if epoch > g.newest {
		g.newest = epoch
		g.role = pb.Role_ROLE_UNSPECIFIED
	}
	g.over = true
	if g.end != nil {
		g.end()
	}
	g.mu.Unlock()
	select {
	case g.turn <- struct{}{}:
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for the previous hook: %w", ctx.Err())
	}
	return func(failed error) {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.pass(failed)
		if failed == nil && g.newest == epoch {
			g.role = pb.Role_ROLE_STANDBY
		}
	}, nil
}

// mark adds role and epoch to a status.
func (g *guard) mark(st Status) Status {
	g.mu.Lock()
	defer g.mu.Unlock()
	st.Epoch = g.newest
	st.Role = g.role
	return st
}
