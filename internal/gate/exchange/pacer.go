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

// Admit is Wait for a new request, which counts in the backlog meanwhile. keyName returns the name of
// its API key, or "".
func (p *Pacer) Admit(competing int64, keyName func() string) {
	if competing <= unpacedRequests {
		return
	}
	name := keyName()
	p.Backlog.Enter(name)
	defer p.Backlog.Leave(name)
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
	// byKey counts them by the name of their key. It has no zeros.
	byKey map[string]int
	// burst counts those that have entered since MaxBacklog was reached. It is 0 once half of that
	// is left.
	burst int
}

// Enter counts a request that begins to wait.
func (b *Backlog) Enter(keyName string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.byKey == nil {
		b.byKey = map[string]int{}
	}
	b.byKey[keyName]++
	b.waiting++
	if b.waiting > MaxBacklog || b.burst > 0 {
		b.burst++
	}
}

// Leave counts one that has had its turn.
func (b *Backlog) Leave(keyName string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.byKey[keyName]--
	if b.byKey[keyName] == 0 {
		delete(b.byKey, keyName)
	}
	b.waiting--
	if b.waiting <= MaxBacklog/2 {
		b.burst = 0
	}
}

// IsFull reports whether the gate is overloaded: too many wait, and more have come than in a burst.
func (b *Backlog) IsFull() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.waiting >= MaxBacklog && b.burst >= MaxBurst
}

// HasShare reports whether a key has at least its equal share of the requests that wait. Only such a
// key is refused while the backlog is full.
func (b *Backlog) HasShare(keyName string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.byKey[keyName]*len(b.byKey) >= b.waiting
}
