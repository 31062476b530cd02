// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"context"
	"errors"
	"sync"
	"time"
)

// Why the engine does not do a request. Each dialect has its own words for them.
var (
	errFull    = errors.New("the queue is full")
	errDead    = errors.New("the engine is dead")
	errBroken  = errors.New("CUDA error: an illegal memory access was encountered")
	errAborted = errors.New("the request was aborted")
	errLoading = errors.New("the model is loading")
	errUnknown = errors.New("the model is not known")
	errLoad    = errors.New("the model cannot be loaded")
	errClosing = errors.New("the server is stopping")
	errRequest = errors.New("the request makes no sense")
)

// core is the engine behind the API: one goroutine takes the scheduler's steps.
type core struct {
	mu sync.Mutex // guards the rest
	// changed is closed, and replaced, when anything here has changed that somebody may wait for.
	changed chan struct{}
	sched   scheduler
	fault   Fault
	// ended is when the last step ended, shown the counters of that moment, and logged those of the
	// last step that SGLang would have logged.
	ended  time.Time
	shown  tally
	logged tally
	// models are those that the server knows, by name.
	models map[string]*model
	// active are requests in the API, closing says that the server stops.
	active  int
	closing bool
}

// locked changes something and tells those who wait.
func (c *core) locked(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
	close(c.changed)
	c.changed = make(chan struct{})
}

// read looks at something.
func (c *core) read(look func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	look()
}

// until waits for a condition on what mu guards, or for the end of ctx, whose cause it returns.
func (c *core) until(ctx context.Context, condition func() bool) error {
	for {
		c.mu.Lock()
		ok := condition()
		changed := c.changed
		c.mu.Unlock()
		if ok {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// maxLag is how late a step may be made up for.
const maxLag = 50 * time.Millisecond

// run takes one step after the other until ctx ends.
func (c *core) run(ctx context.Context) {
	begin := time.Now()
	for {
		var st step
		idle := false
		err := c.until(ctx, func() bool {
			if c.fault.Dead || c.fault.Hang != "" {
				idle = true
				return false
			}
			var ok bool
			st, ok = c.sched.next()
			idle = idle || !ok
			return ok
		})
		if err != nil {
			return
		}
		if idle || time.Since(begin) > maxLag {
			begin = time.Now()
		}
		end, err := c.spend(ctx, st, begin)
		if err != nil {
			return
		}
		c.locked(func() {
			c.sched.finish(st, end.Sub(begin))
			c.ended = time.Now()
			c.shown = c.sched.tally()
			if st.prefill != nil || c.shown.Decodes%sglangEvery == 0 {
				c.logged = c.shown
			}
		})
		begin = end
	}
}

// spend waits until a step that has begun is over, at the pace of each moment; never while the
// engine hangs.
func (c *core) spend(ctx context.Context, st step, begin time.Time) (time.Time, error) {
	for {
		c.mu.Lock()
		end := begin.Add(c.cost(st))
		stuck := c.fault.Dead || c.fault.Hang != ""
		changed := c.changed
		c.mu.Unlock()
		var over <-chan time.Time
		left := time.Until(end)
		timer := time.NewTimer(max(left, 0))
		if !stuck {
			if left <= 0 {
				timer.Stop()
				return end, context.Cause(ctx)
			}
			over = timer.C
		}
		select {
		case <-over:
			return end, nil
		case <-changed:
			timer.Stop()
		case <-ctx.Done():
			timer.Stop()
			return end, context.Cause(ctx)
		}
	}
}

// cost is how long a step takes.
func (c *core) cost(st step) time.Duration {
	if st.prefill != nil {
		return time.Duration(st.part) * time.Duration(c.fault.PrefillPerToken)
	}
	if c.fault.TokensPerSecond == 0 {
		if c.sched.full {
			return time.Millisecond // the others never stop: they must not take the processor
		}
		return 0
	}
	return time.Duration(float64(time.Second) / c.fault.TokensPerSecond)
}

// tally are the counters.
func (c *core) tally() (t tally) {
	c.read(func() { t = c.sched.tally() })
	return t
}

// sync waits as those parts of a server do that only the engine's own loop answers: for the end
// of the step that is under way.
func (c *core) sync(ctx context.Context) error {
	var before uint64
	c.read(func() { before = c.sched.sum.steps() + c.sched.sum.Parts })
	return c.until(ctx, func() bool {
		busy := len(c.sched.running) > 0 || c.sched.full
		return c.fault.Hang == "" && (!busy || c.sched.sum.steps()+c.sched.sum.Parts > before)
	})
}
