// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/evidence"
)

const slowdownFactor = 20

// stall is why a server, or a part of it, makes no progress. It ends with the process at the
// latest.
type stall struct {
	// began is zero if there is no stall.
	began time.Time
	// hung is set for each rank that never makes another step.
	hung [maxRanks]bool
	// inStep is set while the current step reads a long prompt, compiles a kernel or runs a job.
	inStep bool
	// frontEnd is not nil while the server responds to nothing. It is closed when that ends.
	frontEnd chan struct{}
	// cause is the request that the server is busy with, or nil if it hangs.
	cause *sequence
}

// hangs reports whether only a restart ends the stall.
func (st *stall) hangs() bool { return !st.began.IsZero() && st.cause == nil }

// defect is what is wrong with the answers of a server.
type defect struct {
	// kind is that of a fault, or empty.
	kind string
	// lasting is set if a restart does not cure it.
	lasting bool
}

// hang stops the server's last rank, all of them, or its whole process.
func (e *engine) hang(kind string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.stall = stall{began: time.Now()}
	ranks := e.run.engine.rankCount()
	for rank := range ranks {
		e.stall.hung[rank] = kind != hangRank || rank == ranks-1
	}
	if kind == freeze {
		e.stall.frontEnd = make(chan struct{})
	}
}

// endStall needs mu.
func (e *engine) endStall() {
	if e.stall.frontEnd != nil {
		close(e.stall.frontEnd)
	}
	e.stall = stall{}
	e.since = time.Now()
}

// blockFrontEnd keeps the server from responding while it parses a request. That goes on even if
// the client leaves. The scheduler keeps running.
func (e *engine) blockFrontEnd(q *sequence) {
	exited := e.process()
	e.change(func() { e.stall = stall{began: time.Now(), cause: q, frontEnd: make(chan struct{})} })
	e.run.note(noJob, "job %d blocks the front end of %s", q.id, e.name)
	e.run.tasks.Go(func() {
		_ = retry.SleepOrWake(e.run.ctx, q.parsing, exited)
		e.change(func() {
			if e.stall.cause == q {
				e.endStall()
			}
		})
	})
}

// await waits for a channel in an HTTP handler, which it aborts if the connection closes first.
func await(ctx context.Context, ready <-chan struct{}) {
	select {
	case <-ready:
	case <-ctx.Done():
		panic(http.ErrAbortHandler)
	}
}

// awaitFrontEnd waits until the server can read from a connection, or write to it.
func (e *engine) awaitFrontEnd(ctx context.Context) {
	var blocked chan struct{}
	e.change(func() { blocked = e.stall.frontEnd })
	if blocked != nil {
		await(ctx, blocked)
	}
}

// awaitBacklog waits until the requests that the server has now have ended.
func (e *engine) awaitBacklog(ctx context.Context) {
	var backlog []*sequence
	e.change(func() { backlog = slices.Clone(e.requests) })
	for _, q := range backlog {
		await(ctx, q.ended)
	}
}

func (q *sequence) usesCPU() bool { return q.id != noJob && (!q.waitsForIO || q.parsing > 0) }

// crashWith crashes the server a moment after a fatal job has started, and returns when it is back.
func (e *engine) crashWith(id int) {
	if retry.Sleep(e.run.ctx, fuse) != nil {
		return
	}
	if e.run.engine.reportsCrash {
		e.reportCrash()
	}
	if e.stop() {
		e.run.note(noJob, "%s crashes with job %d", e.name, id)
		e.run.checkCrash(id)
		e.startAfter(e.run.engine.restart)
	}
}

// reportCrash keeps the front end of a dead engine up for a moment, as vLLM does.
func (e *engine) reportCrash() {
	e.change(func() {
		if e.defect.kind == "" {
			e.defect = defect{kind: serverErrors}
			close(e.died)
		}
	})
	_ = retry.Sleep(e.run.ctx, s)
}

// death returns a channel that is closed when the engine has died, and its front end still responds.
func (e *engine) death() (died <-chan struct{}) {
	e.change(func() { died = e.died })
	return died
}

func (e *engine) isDead() bool {
	select {
	case <-e.death():
		return true
	default:
		return false
	}
}

// runOutOfMemory crashes the server, and returns when it is back.
func (e *engine) runOutOfMemory() {
	if e.stop() {
		e.run.note(noJob, "%s runs out of memory", e.name)
		e.startAfter(e.run.engine.restart)
	}
}

// cpu is what the server's parent process measures. Canaries use too little to count.
func (e *engine) cpu() evidence.CPU {
	if e.run.engine.container {
		return evidence.CPUUnknown
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	computes := time.Since(e.computedAt) < s ||
		slices.ContainsFunc(e.running, func(q *sequence) bool { return q.usesCPU() && !e.stall.hung[q.rank] })
	if computes || e.stall.cause != nil && !e.stall.cause.waitsForIO {
		return evidence.CPUBusy
	}
	return evidence.CPUIdle
}
