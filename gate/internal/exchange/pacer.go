// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"runtime"
	"sync"
	"time"
)

const (
	// unpacedRequests is how many requests may compete for the CPU without pacing. It is an estimate
	// of how many delay a lease renewal only briefly. Yielding would add to their latency.
	unpacedRequests = 64
	// MaxBacklog is how many requests wait for their turn at an overloaded gate. A batch with fewer
	// workers is never refused.
	MaxBacklog = 1024
	// burstTime is for how long any number may wait.
	burstTime = 2 * time.Second
)

// Pacer slows the start of requests while the process is short of CPU.
//
// Goroutines have no priorities. If a thousand requests are runnable, each step of a lease renewal
// or a Raft heartbeat waits behind all of them, and the lease expires. With a Pacer, the surplus
// waits outside the scheduler's run queue.
type Pacer struct {
	Backlog Backlog
	turn    sync.Mutex
}

// Wait lets one request at a time go to the back of the run queue, and returns when it has reached
// the front. competing is how many requests may want to run now.
func (p *Pacer) Wait(competing int64) {
	if competing <= unpacedRequests {
		return
	}
	p.Backlog.Enter()
	defer p.Backlog.Leave()

	p.turn.Lock()
	defer p.turn.Unlock()
	runtime.Gosched()
}

// Backlog counts the requests that wait for their turn.
type Backlog struct {
	// mu guards the fields below.
	mu      sync.Mutex
	waiting int
	// longSince is when MaxBacklog was reached. It is zero once half of that is left.
	longSince time.Time
}

// Enter counts a request that begins to wait.
func (b *Backlog) Enter() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.waiting++
	if b.waiting >= MaxBacklog && b.longSince.IsZero() {
		b.longSince = time.Now()
	}
}

// Leave counts one that has had its turn.
func (b *Backlog) Leave() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.waiting--
	if b.waiting <= MaxBacklog/2 {
		b.longSince = time.Time{}
	}
}

// IsFull reports whether a new request should be refused: too many wait, and that has lasted longer
// than a burst.
func (b *Backlog) IsFull() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.waiting >= MaxBacklog && time.Since(b.longSince) >= burstTime
}
