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

// LatestAgo returns the age of the latest event in whole seconds, or 60 if Sum is 0.
func (r *Recent) LatestAgo() uint32 {
	now := uint64(time.Now().Unix())
	r.mu.Lock()
	defer r.mu.Unlock()
	ago := uint64(len(r.seconds))
	for _, s := range r.seconds {
		ago = min(ago, now-s.unix)
	}
	return uint32(ago) //nolint:gosec // at most 60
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
