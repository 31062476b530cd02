// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"sync"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Pending is an operation under way.
type Pending struct {
	it    *item
	guard WriteGuard
	once  sync.Once
	out   outcome
}

// Wait returns the results, in the order of the operations, once they are known
// or the context of the operation has ended. It may be called more than once.
func (p *Pending) Wait() ([]*pb.SessionOpResult, error) {
	p.once.Do(func() {
		p.out = <-p.it.done
		reportFenced(p.guard, p.out.err)
	})
	return p.out.results, p.out.err
}

// submit queues n operations. The writer's loop is started by the first.
func (w *writer) submit(ctx context.Context, encoded []byte, n int, guard WriteGuard) (*Pending, error) {
	it := &item{encoded: encoded, ops: n, size: int64(len(encoded) + itemOverheadBytes)}
	if err := w.admit(ctx, it); err != nil {
		return nil, err
	}
	if ctx.Done() != nil {
		// Not in Wait: an operation that nobody waits for ends too.
		w.unlessOver(it, context.AfterFunc(ctx, func() { w.abandon(it, context.Cause(ctx)) }))
	}
	return &Pending{it: it, guard: guard}, nil
}

// unlessOver leaves the end of the watch over an operation's context to finish, or ends it if that
// was faster. The context may live as long as the program, and would keep the operation.
func (w *writer) unlessOver(it *item, unwatch func() bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if it.over {
		unwatch()
	} else {
		it.unwatch = unwatch
	}
}
