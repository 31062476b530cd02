// SPDX-License-Identifier: Apache-2.0

package warm

import (
	"context"
	"sync"
)

// Standby admits warming requests to a model server while no client uses it. The zero value is
// ready.
type Standby struct {
	// mu guards all below.
	mu      sync.Mutex
	running map[context.Context]context.CancelCauseFunc
	clients int
}

// Do runs one warming request. It returns ErrRefused if a client uses the model server, or begins
// to while send runs. send must return when its context ends.
func (s *Standby) Do(ctx context.Context, send func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if !s.enter(ctx, cancel) {
		return ErrRefused
	}
	err := send(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.running, ctx)
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

func (s *Standby) enter(ctx context.Context, cancel context.CancelCauseFunc) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.clients > 0 {
		return false
	}
	if s.running == nil {
		s.running = map[context.Context]context.CancelCauseFunc{}
	}
	s.running[ctx] = cancel
	return true
}

// Yield cancels warming requests for a client's request, and refuses new ones until release is
// called.
func (s *Standby) Yield() (release func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clients++
	for _, cancel := range s.running {
		cancel(ErrRefused)
	}
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.clients--
	}
}

// Busy reports whether a warming request is in progress.
func (s *Standby) Busy() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.running) > 0
}
