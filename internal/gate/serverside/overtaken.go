// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/exchange"
)

const (
	// overtakenInterval is the time between two searches for overtaken requests.
	overtakenInterval = 250 * time.Millisecond
	// maxOvertaken bounds how many of them are hedged at once.
	maxOvertaken = 8
	// overdueFactor is how many times the model's longest wait a request without a stream may take.
	overdueFactor = 3
	// minTextWait is how long it may take in any case if it generates text.
	minTextWait = 30 * time.Second
)

// overtaken finds the small requests that a working server passes over, as when its threads for grammars
// are stuck. It is safe for concurrent use.
type overtaken struct {
	mu sync.Mutex
	// finished is a ring of the server's latest successes, and next its oldest entry.
	finished [8]finishedRequest
	next     int
	// found is the result of the latest search, which was at searchedAt.
	found      balance.Causes
	searchedAt time.Time
}

// finishedRequest has what decides a request's place in the server's queue.
type finishedRequest struct {
	began    time.Time
	model    string
	priority int64
}

func (o *overtaken) noteFinished(attempt *exchange.Attempt) {
	info := &attempt.Request.Info
	o.mu.Lock()
	defer o.mu.Unlock()
	o.finished[o.next] = finishedRequest{began: attempt.Began(), model: info.ModelName, priority: info.Priority}
	o.next = (o.next + 1) % len(o.finished)
}

func (o *overtaken) requests() balance.Causes {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.found
}

// mayHaveHung reports whether the visit ends without output, although its server may work. If the request
// was all that the engine had, that looks like a brief stall.
func (v *Visit) mayHaveHung() bool {
	if v.outputs > 0 || v.crash.completed || v.sent.url == nil {
		return false
	}
	return v.server.overtaken.requests().Has(v.request.ID) || v.server.status().Suspicion.Brief
}

// update searches the server's running attempts, if that is due.
func (o *overtaken) update(server *Server, running []*exchange.Attempt, now time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if now.Sub(o.searchedAt) < overtakenInterval {
		return
	}
	o.searchedAt = now
	earlier := o.found
	o.found = ""

	silent := slices.DeleteFunc(slices.Clone(running), func(a *exchange.Attempt) bool { return !awaitsFirstOutput(a) })
	slices.SortFunc(silent, func(a, b *exchange.Attempt) int { return b.Began().Compare(a.Began()) })
	status := server.status()
	queued := status.Queued
	onlyQueues := queued > 0 && status.Running == 0
	getsNoLaterRequest := onlyQueues || (status.Suspicion.Wrong != "" && !status.Suspicion.Slowed)
	count := 0
	for newer, attempt := range silent {
		// A response that is not streamed may be silent because it is long. But then only newer requests
		// are in the server's queue. Without counters, only its age can tell.
		request := attempt.Request
		owesOutput := request.Info.Streams && !request.Info.HasTools
		isQueued := queued > newer || (queued > 0 && earlier.Has(request.ID))
		isOverdue := status.Steps == 0 && server.isOverdue(attempt, now)
		isSmall := request.Length <= buffer.SmallBody
		isOld := now.Sub(attempt.SentAt()) >= oldAfter
		isCandidate := (owesOutput || isQueued || isOverdue) && isSmall && isOld && count < maxOvertaken
		if isCandidate && (getsNoLaterRequest || o.laterHasFinished(attempt)) {
			o.found = o.found.With(request.ID)
			count++
		}
	}
}

// isOverdue reports whether an attempt has waited far longer than any that has ended well on its model.
func (s *Server) isOverdue(attempt *exchange.Attempt, now time.Time) bool {
	limit := overdueFactor * time.Duration(s.longestAnswered.Load())
	if attempt.Request.Info.Generates {
		limit = max(limit, minTextWait)
	}
	return waitOf(attempt, now) >= limit
}

// laterHasFinished reports whether a request has finished that had no right to pass an attempt. The
// caller holds mu.
func (o *overtaken) laterHasFinished(attempt *exchange.Attempt) bool {
	info := &attempt.Request.Info
	return slices.ContainsFunc(o.finished[:], func(other finishedRequest) bool {
		isAlike := other.model == info.ModelName && other.priority == info.Priority
		return isAlike && other.began.Sub(attempt.SentAt()) >= overtakenInterval
	})
}
