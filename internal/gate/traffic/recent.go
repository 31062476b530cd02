// SPDX-License-Identifier: Apache-2.0

package traffic

import (
	"sync"
	"time"
)

// Recent counts the events of the last minute. The zero value is ready, and safe for concurrent
// use.
type Recent struct {
	mu      sync.Mutex
	seconds [60]struct{ unix, count uint64 }
}

// Add counts one event.
func (r *Recent) Add() {
	now := uint64(time.Now().Unix())
	r.mu.Lock()
	defer r.mu.Unlock()
	s := &r.seconds[now%uint64(len(r.seconds))]
	if s.unix != now {
		s.unix = now
		s.count = 0
	}
	s.count++
}

// Sum returns the count.
func (r *Recent) Sum() (sum uint64) {
	now := uint64(time.Now().Unix())
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.seconds {
		if now-s.unix < uint64(len(r.seconds)) {
			sum += s.count
		}
	}
	return sum
}
