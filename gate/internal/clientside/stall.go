// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/internal/base/retry"
)

const (
	// secondServerTime is how long a request that may have hung its server waits for a second working
	// one. After that it gets the last one, because it is more likely to be a bystander than to fail
	// there.
	secondServerTime = 2 * time.Minute
	// maxQueuedPause is how long a displaced stream waits in one server's queue before it is raced.
	maxQueuedPause = balance.StallTime
	// blockNotice is how long a front end may be blocked until a health check has timed out.
	blockNotice = balance.StallTime + 2*time.Second
)

// raceStalled starts second attempts for the requests that a stalled server holds up. others are the
// servers that work.
func (g *Gate) raceStalled(
	pool *pool,
	node string,
	running []*exchange.Attempt,
	now time.Time,
	report balance.Report,
	others []balance.Server,
) {
	// Another engine of the server may work, and its first output needs a round trip.
	minWait := silenceTime + pool.gates.RoundTrip(node, pool.group)
	if report.Unsure {
		minWait = balance.StallTime // a request that has just come may well be running
	}
	othersAreFull := !pool.hasRoom(others)
	responding := countResponding(others)
	g.race(running, now, attempts.Stalled, raceTerms{
		minWait:     minWait,
		mayWait:     true,
		unsure:      report.Unsure,
		blocked:     report.Blocked,
		canContinue: pool.canContinue(report, others),
		allows: func(call *call, attempt *exchange.Attempt) bool {
			// Other requests may have the same ID, such as the gate's own for this stream.
			isSuspect := attempt.Outputs() == 0 && report.Causes.Has(call.ID)
			if isSuspect {
				call.wasSuspect.Store(true)
			}

			// A request that may be the cause would stall the next server too. Unless the stall is
			// certain, it may also just take that long.
			nextIsNeeded := responding <= 1 || (othersAreFull && report.LongPrompt.Has(call.ID))
			stays := isSuspect && (nextIsNeeded || report.Unsure)
			call.suspicionEnds.Store(suspicionEnd(attempt, report, now))
			call.suspected.Store(stays)
			if stays {
				return false
			}
			// The stall may seem older than the request, until the server knows that it is blocked.
			mayHaveBlockedIt := call.wasSuspect.Load() && attempt.Outputs() == 0 && !attempt.Waited(now, blockNotice)
			if mayHaveBlockedIt && nextIsNeeded && !report.Blocked {
				return false
			}
			if report.Unsure && call.Info.SilentWhileItWorks() {
				return false
			}
			// Without counters, a buffered tool call looks like a stall each time.
			if report.Unsure && !call.allowance().MayRaceSilentStream() {
				return false
			}
			// Once there is output, the request's prompt is not what stalls this server.
			return call.hasOutput() || call.allowance().MayRaceStall(now)
		},
	})
}

// countResponding returns the number of servers that are not blocked.
func countResponding(servers []balance.Server) int {
	return len(only(slices.Clone(servers), func(s balance.Server) bool { return !s.Blocked }))
}

// suspicionEnd returns the value of call.suspicionEnds for an attempt that a report names as a cause.
// The server stops naming an ordinary request, but a gate misses that while its link is down.
func suspicionEnd(attempt *exchange.Attempt, report balance.Report, now time.Time) int64 {
	if report.Unsure || report.Blocked || report.LongPrompt.Has(attempt.Request.ID) {
		return math.MaxInt64
	}
	return max(attempt.Began().Add(balance.OrdinaryStall).UnixNano(), now.Add(balance.StallTime).UnixNano())
}

// mayStallNextServer reports whether a request may have blocked its server or stalled any, or its
// server may be far into its long prompt. report is that server's.
func mayStallNextServer(attempt *exchange.Attempt, report balance.Report) bool {
	call := callOf(attempt.Request)
	if call == nil {
		return false // the request is another gate's
	}
	hasLongPrompt := attempt.Request.Length >= balance.MinLongPrompt
	if call.hasDelivered() {
		return hasLongPrompt && call.wasSuspect.Load() // the next server would read that prompt again
	}
	isBeingRead := hasLongPrompt && attempt.Waited(time.Now(), balance.StallTime)
	return report.Blocked || isBeingRead || call.wasSuspect.Load()
}

// hasOutput reports whether the request's latest attempt has had output.
func (c *call) hasOutput() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.attempt.Outputs() > 0
}

// hasDelivered reports whether the request is a stream whose client has had output from any server.
func (c *call) hasDelivered() bool {
	stream, unlock := c.lockWithStream()
	defer unlock()
	return stream != nil && stream.splicer.Delivered()
}

// raceSilentStreams starts second attempts for the streams that have had output and then none, at a
// server that seems to work. One of its engines may hang. It may also be buffering a tool call, so
// the budget limits such attempts, and they take only free places.
func (g *Gate) raceSilentStreams(pool *pool, node string, running []*exchange.Attempt, now time.Time) {
	var silent []*exchange.Attempt
	for _, attempt := range running {
		call := callOf(attempt.Request)
		if call != nil && attempt.Outputs() > 0 && attempt.Waited(now, streamSilence) {
			silent = append(silent, attempt)
		}
	}
	if len(silent) == 0 {
		return
	}

	others := only(pool.servers(), func(s balance.Server) bool { return s.Node != node && pool.isWorking(s) })
	g.race(silent, now, attempts.Stalled, raceTerms{
		minWait: streamSilence,
		hasRoom: pool.hasRoom(others),
		allows:  func(call *call, _ *exchange.Attempt) bool { return call.allowance().MayRaceSilentStream() },
	})
}

// leaveBlocked moves the streams that wait to learn what a blocked server can continue. The server
// may only be busy, but not with their prompts, so they lose nothing.
func (p *pool) leaveBlocked(running []*exchange.Attempt, now time.Time, blocked balance.Report) {
	others := only(p.servers(), func(s balance.Server) bool { return !s.Blocked && p.isWorking(s) })
	terms := raceTerms{mayWait: true, canContinue: p.canContinue(blocked, others)}
	for _, attempt := range running {
		call := callOf(attempt.Request)
		waits := attempt.Kind() == attempts.Balanced && attempt.Waited(now, balance.StallTime)
		if call != nil && waits && call.awaitsProbe.Load() {
			call.escape(attempt, exchange.ErrStalled, terms)
		}
	}
}

// raceQueuedStream starts a second attempt for a displaced stream that waits at a server with a queue,
// if another server has a free seat. The pool is often full when a server fails, and has room again
// once that has restarted or a spare has come. It races one stream, because that may take the last seat.
func (g *Gate) raceQueuedStream(pool *pool, running []*exchange.Attempt, now time.Time, full balance.Report) {
	i := slices.IndexFunc(running, func(attempt *exchange.Attempt) bool {
		call := callOf(attempt.Request)
		pause := maxQueuedPause
		if attempt.Request.Length >= balance.MinLongPrompt {
			pause += balance.StallTime // if its prompt stalls the server instead, that is reported by then
		}
		waits := attempt.Outputs() == 0 && attempt.Waited(now, pause)
		return call != nil && waits && (call.mayRaceInQueue(attempt, now) || call.mayLeaveQueue(attempt, now))
	})
	if i < 0 {
		return
	}

	// A server that has not been full is assumed to be as large as this one.
	hasSeat := func(s balance.Server) bool { return s.Running < cmp.Or(s.Capacity, max(s.MostSeated, full.MostSeated)) }
	others := only(pool.servers(), func(s balance.Server) bool { return s.Queued == 0 && pool.isWorking(s) })
	if !pool.hasRoom(others) || !slices.ContainsFunc(others, hasSeat) {
		return
	}
	if call := callOf(running[i].Request); call.mayLeaveQueue(running[i], now) {
		call.budget.SpendStall(now)
		running[i].Cancel(movedError{exchange.ErrStalled})
		return
	}
	g.race(running[i:i+1], now, attempts.Stalled, raceTerms{minWait: maxQueuedPause, hasRoom: true})
}

// mayLeaveQueue reports whether attempt is a stream's second one that has outlived the first, and may
// start over. It cannot be raced itself. A long prompt stays, because the server may be reading it.
func (c *call) mayLeaveQueue(attempt *exchange.Attempt, now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	outlivesFirst := attempt != c.attempt && attempt.Active() && !c.attempt.Active()
	isShortStream := c.Info.Streams && c.Length < balance.MinLongPrompt
	return outlivesFirst && isShortStream && c.allowance().MayRaceStall(now)
}

// mayRaceInQueue reports whether attempt is that of a displaced stream, and may have a second attempt
// now.
func (c *call) mayRaceInQueue(attempt *exchange.Attempt, now time.Time) bool {
	_, unlock := c.lockWithStream()
	defer unlock()
	canRace := c.second == nil && !c.lastTry && !now.Before(c.nextRace)
	return attempt == c.attempt && c.isDisplacedStream() && canRace && c.allowance().MayRaceStall(now)
}

// isDisplacedStream reports whether the request is a stream that has only the headers from its server,
// and is there because another has failed or left. The caller holds the locks of lockWithStream.
func (c *call) isDisplacedStream() bool {
	if c.stream == nil || !c.stream.active || c.attempt.Outputs() > 0 {
		return false
	}

	// A long prompt that no server has answered may be running, and be the reason for the queue.
	metFailure := c.allowance().HasLost() || c.foundReduced.Load()
	return c.stream.splicer.Delivered() || (metFailure && c.Length < balance.MinLongPrompt)
}

// awaitSecondServer keeps a request from the last working server, if its own has failed while the
// request was suspected of stalling it.
func (g *Gate) awaitSecondServer(ctx context.Context, call *call) {
	suspected := call.suspected.Swap(false) && time.Now().UnixNano() < call.suspicionEnds.Load()
	if !suspected || call.attempt.Outputs() > 0 {
		return
	}
	call.mu.Lock()
	racing := call.racing()
	call.mu.Unlock()
	if racing {
		return // another server has the request already
	}

	pool := g.pools[call.Group]
	node := call.target.name(g.cfg.Node)
	began := time.Now()
	retry.PollFor(ctx, secondServerTime, holdPoll, func() bool {
		pool.lastUsed.Store(time.Now().UnixNano()) // which keeps the reports current

		// If only its connection was lost, the server may yet say that it is not the cause.
		report := pool.report(node)
		cleared := report.Stalled && !report.Causes.Has(call.ID)
		return cleared || len(only(pool.servers(), pool.isWorking)) > 1
	})
	call.Result.Held += time.Since(began)
	call.history.noteWait(time.Since(began))
}
