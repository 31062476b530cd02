// SPDX-License-Identifier: Apache-2.0

package stream

import (
	"fmt"
	"time"
)

// keepAliveInterval is below the read timeouts of common clients; that of httpx is 5 s.
const keepAliveInterval = 3 * time.Second

// keepAlive is the timer of a stream that the gate itself may keep silent. It writes to the client
// directly, because the request's goroutine is then blocked in Read.
type keepAlive struct {
	// timer is nil until StartKeepAlives, and after stop.
	timer *time.Timer
	// due is when the next keep-alive is sent.
	due time.Time
	// idle is set while the request's goroutine is in Read, and so does not write.
	idle bool
}

func (k *keepAlive) postpone() {
	if k.timer != nil {
		k.due = time.Now().Add(keepAliveInterval)
	}
}

func (k *keepAlive) stop() {
	if k.timer != nil {
		k.timer.Stop()
		k.timer = nil
	}
}

// StartKeepAlives makes the stream send the result of events whenever it is silent between two
// events.
func (e *Stream) StartKeepAlives(events func() string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	k := &e.keepAlive
	if k.timer != nil {
		return
	}
	k.timer = time.AfterFunc(keepAliveInterval, func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		defer func() { // as net/http does for a handler
			if p := recover(); p != nil {
				e.err = fmt.Errorf("panic in a keep-alive: %v", p)
			}
		}()
		if k.timer == nil || e.err != nil {
			return
		}
		if !time.Now().Before(k.due) {
			if k.idle && e.sent == 0 {
				e.deliverAll([]byte(events()))
				_ = e.write(e.out[e.read:]) // if the client is gone, its request is canceled
				e.out = nil
				e.read = 0
			}
			k.postpone()
		}
		k.timer.Reset(time.Until(k.due))
	})
	k.postpone()
}
