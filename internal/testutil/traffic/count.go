// SPDX-License-Identifier: Apache-2.0

package traffic

import (
	"slices"
	"sync"
	"time"
)

// maxFailures bounds the requests that a phase remembers one by one.
const maxFailures = 10_000

// Request is one that was sent.
type Request struct {
	// ID is its X-Request-Id.
	ID      string
	Gate    string
	Stream  bool
	Begun   time.Time
	Took    time.Duration
	Outcome Outcome
	// Err says what was wrong; nil if Whole.
	Err error
}

// Phase is a time of the run, with what ended in it.
type Phase struct {
	Name string
	Took time.Duration
	// Streams and Short are requests, by Outcome.
	Streams, Short [outcomes]int
	// Unsent are short requests for which there was no place: the clients were at their bound.
	Unsent int
	// Failures are those that were not Whole, at most 10,000.
	Failures []Request
	begun    time.Time
	// short is how long each short request took.
	short []time.Duration
}

// Sum is how many requests of both kinds ended so.
func (p *Phase) Sum(o Outcome) int { return p.Streams[o] + p.Short[o] }

// Total is how many requests ended.
func (p *Phase) Total() int {
	n := 0
	for o := range outcomes {
		n += p.Sum(o)
	}
	return n
}

// Lost is how many requests at living gates did not get their answer.
func (p *Phase) Lost() int { return p.Total() - p.Sum(Whole) - p.Sum(GateLost) }

// Latency is how long short requests took: so many of 1000 took no longer.
func (p *Phase) Latency(permille int) time.Duration {
	if len(p.short) == 0 {
		return 0
	}
	return p.short[(len(p.short)-1)*permille/1000]
}

// counter is filled by all clients.
type counter struct {
	mu     sync.Mutex // guards all below
	now    *Phase
	before []Phase
	// streams and short are how many were Whole since the start.
	streams, short int
}

func (c *counter) begin(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.close()
	c.now = &Phase{Name: name, begun: time.Now()}
}

// close needs mu.
func (c *counter) close() {
	if c.now == nil {
		return
	}
	c.now.Took = time.Since(c.now.begun)
	slices.Sort(c.now.short)
	c.before = append(c.before, *c.now)
	c.now = nil
}

func (c *counter) end() []Phase {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.close()
	return c.before
}

func (c *counter) add(r Request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.Stream {
		c.now.Streams[r.Outcome]++
	} else {
		c.now.Short[r.Outcome]++
		c.now.short = append(c.now.short, r.Took)
	}
	if r.Outcome == Whole && r.Stream {
		c.streams++
	} else if r.Outcome == Whole {
		c.short++
	} else if len(c.now.Failures) < maxFailures {
		c.now.Failures = append(c.now.Failures, r)
	}
}

func (c *counter) unsent() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now.Unsent++
}

func (c *counter) answered() (streams, short int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.streams, c.short
}
