// SPDX-License-Identifier: Apache-2.0

package attempts

import (
	"sync"
	"time"
)

const (
	// maxFailures is how many servers may fail with one request, unless they are down.
	maxFailures = 3
	// maxLosses bounds the attempts that are lost for any reason. A request that causes crashes ends
	// sooner, so the others outlast it.
	maxLosses = 8
)

// Budget decides whether a request may run again. Its attempts share it, and it is safe for
// concurrent use.
type Budget struct {
	mu    sync.Mutex
	state Allowance
}

// Lose records a lost attempt. failed is set unless the request is known not to be the cause.
func (b *Budget) Lose(failed bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.state.Held = 0
	b.state.losses++
	if failed {
		b.state.Failures++
	}
}

// Exhaust allows no further attempt.
func (b *Budget) Exhaust() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.state.losses = maxLosses
}

// State returns what the request may still do.
func (b *Budget) State() Allowance {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.state
}

// Hold records time without a server.
func (b *Budget) Hold(d time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.state.Held += d
}

// Served records that a server has responded. If the request moves later, it has a new hold time.
func (b *Budget) Served() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.state.Held = 0
}

// Allowance is the state of a Budget at one moment.
type Allowance struct {
	// Held is how long the request has been without a server since its last loss or response.
	Held time.Duration
	// Failures counts the servers that have failed while they had the request.
	Failures int
	losses   int
}

// MayRun reports whether the request may have another attempt.
func (a Allowance) MayRun() bool { return a.losses < maxLosses }

// NeedsCrash reports whether one more failure ends the request, unless its server is down.
func (a Allowance) NeedsCrash() bool { return a.Failures+1 >= maxFailures }

// MayBeConfined reports whether the request has been lost as often as one that is confined.
func (a Allowance) MayBeConfined() bool { return a.Failures >= confineAfter }

// LastTry reports whether one more failure of any kind ends the request.
func (a Allowance) LastTry() bool {
	a.losses++
	return !a.MayRun()
}
