// SPDX-License-Identifier: Apache-2.0

package stream

import (
	"fmt"
	"time"
)

const (
	// keepAliveInterval is below the read timeouts of common clients; that of httpx is 5 s.
	keepAliveInterval = 3 * time.Second
	// keepAliveRetry is how often a silent stream is asked again if it has no keep-alive to send.
	keepAliveRetry = 250 * time.Millisecond
)

// keepAlive is the timer of a stream that the gate itself may keep silent. It writes to the client
// directly, because the request's goroutine is then blocked in Read. Stream.mu guards it.
type keepAlive struct {
	// timer is nil until StartKeepAlives, and after stop.
	timer *time.Timer
	// due is when the next keep-alive is sent.
	due time.Time
	// readerWaits is set while the request's goroutine waits in Read, and so does not write.
	readerWaits bool
}

// postpone starts a new interval. It leaves the timer alone, which resets itself if it fires early.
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
// events. That may be empty. Later calls do nothing.
func (s *Stream) StartKeepAlives(events func() string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.keepAlive.timer != nil {
		return
	}
	s.keepAlive.timer = time.AfterFunc(keepAliveInterval, func() { s.onKeepAliveTimer(events) })
	s.keepAlive.postpone()
}

// onKeepAliveTimer sends a keep-alive if one is due, and resets the timer.
func (s *Stream) onKeepAliveTimer(events func() string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	// A panic ends this stream and not the process, as net/http arranges for a handler.
	defer func() {
		if value := recover(); value != nil {
			s.err = fmt.Errorf("panic in a keep-alive: %v", value)
		}
	}()
	if s.keepAlive.timer == nil || s.err != nil {
		return // the stream has ended
	}

	// The timer fires early if output has postponed the keep-alive since it was set.
	isDue := !time.Now().Before(s.keepAlive.due)
	if isDue {
		betweenEvents := s.partSent == 0
		if s.keepAlive.readerWaits && betweenEvents {
			sign := events()
			if sign == "" {
				s.keepAlive.timer.Reset(keepAliveRetry)
				return
			}
			s.deliverAll([]byte(sign))
			_ = s.write(s.out[s.outRead:]) // if the client is gone, its request is canceled
			s.out = nil
			s.outRead = 0
		}
		s.keepAlive.postpone()
	}
	s.keepAlive.timer.Reset(time.Until(s.keepAlive.due))
}
