// SPDX-License-Identifier: Apache-2.0

package server

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

const (
	// idleAfter is how long a stream must have carried nothing until a drain ends it.
	idleAfter = 2 * time.Second
	// idlePoll is how often a drain checks a stream.
	idlePoll = 100 * time.Millisecond
)

// Draining returns a channel that is closed when a planned change of the primary begins to wait for
// the running requests. A stream that has no end of its own should end then. If an operator cancels
// the change, later calls return an open channel again.
func (l *Lease) Draining() <-chan struct{} {
	l.server.mu.Lock()
	defer l.server.mu.Unlock()
	return l.draining
}

// showDrain closes or replaces the channel of Draining. mu must be held.
func (l *Lease) showDrain(draining bool) {
	switch closed := isClosed(l.draining); {
	case draining && !closed:
		close(l.draining)
	case !draining && closed:
		l.draining = make(chan struct{})
	}
}

func isClosed(channel <-chan struct{}) bool {
	select {
	case <-channel:
		return true
	default:
		return false
	}
}

// activity says whether a subscription is idle: an event stream or a WebSocket, which may never end.
type activity struct {
	// sentAt is when the server last sent data. It is nil while the client waits for a response.
	sentAt atomic.Pointer[time.Time]
}

func (a *activity) noteSent() { a.sentAt.Store(new(time.Now())) }

func (a *activity) noteReceived() { a.sentAt.Store(nil) }

func (a *activity) idle() bool {
	sentAt := a.sentAt.Load()
	return sentAt != nil && time.Since(*sentAt) >= idleAfter
}

// endWhenIdle calls end if the subscription is idle during a drain. It returns then, or when ctx ends.
func (a *activity) endWhenIdle(ctx context.Context, lease *Lease, end func()) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-lease.Draining():
		}
		if a.idle() {
			end()
			return
		}
		_ = retry.Sleep(ctx, idlePoll) // the select notices the end of ctx
	}
}
