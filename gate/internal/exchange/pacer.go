// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"runtime"
	"sync"
)

// unpacedRequests is how many requests may compete for the CPU without pacing. It is an estimate
// of how many delay a lease renewal only briefly. Yielding would add to their latency.
const unpacedRequests = 64

// Pacer slows the start of requests while the process is short of CPU.
//
// Goroutines have no priorities. If a thousand requests are runnable, each step of a lease renewal
// or a Raft heartbeat waits behind all of them, and the lease expires. With a Pacer, the surplus
// waits outside the scheduler's run queue. Responses are not paced, so sustained overload can still
// cost the lease.
type Pacer struct {
	turn sync.Mutex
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
