// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"runtime"
	"sync"
)

const (
	// unpacedRequests is how many requests may compete for the CPU without pacing. It is an estimate
	// of how many delay a lease renewal only briefly. Yielding would add to their latency.
	unpacedRequests = 64
	// MaxBacklog is how many requests wait for their turn at an overloaded gate. A batch with fewer
	// workers is never refused.
	MaxBacklog = 1024
	// MaxBurst is how many more may join a backlog of that size before the gate counts as overloaded.
	// It is the default limit of requests in progress.
	MaxBurst = 16384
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

// Admit is Wait for a new request, which counts in the backlog meanwhile.
func (p *Pacer) Admit(competing int64) {
	if competing <= unpacedRequests {
		return
	}
	p.Backlog.Enter()
	defer p.Backlog.Leave()
	p.Wait(competing)
}

// Wait lets one request at a time go to the back of the run queue, and returns when it has reached
// the front. competing is how many requests may want to run now.
func (p *Pacer) Wait(competing int64) {
	if competing <= unpacedRequests {
		return
	}
	p.turn.Lock()
	defer p.turn.Unlock()
	runtime.Gosched()
}

// Backlog counts the new requests that wait for their turn.
type Backlog struct {
	// mu guards the fields below.
	mu      sync.Mutex
	waiting int
	// burst counts those that have entered since MaxBacklog was reached. It is 0 once half of that
	// is left.
	burst int
}

// Enter counts a request that begins to wait.
func (b *Backlog) Enter() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.waiting++
	if b.waiting > MaxBacklog || b.burst > 0 {
		b.burst++
	}
}

// Leave counts one that has had its turn.
func (b *Backlog) Leave() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.waiting--
	if b.waiting <= MaxBacklog/2 {
		b.burst = 0
	}
}

// IsFull reports whether a new request should be refused: too many wait, and more have come than in
// a burst.
func (b *Backlog) IsFull() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.waiting >= MaxBacklog && b.burst >= MaxBurst
}
