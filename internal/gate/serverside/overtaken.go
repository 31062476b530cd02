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
func (o *overtaken) update(running []*exchange.Attempt, status func() InstanceStatus, now time.Time) {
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
	gauges := status()
	queued := gauges.Queued
	onlyQueues := queued > 0 && gauges.Running == 0 // the gates then send it no later request
	count := 0
	for newer, attempt := range silent {
		// A response that is not streamed may be silent because it is long. But then only newer requests
		// are in the server's queue.
		request := attempt.Request
		owesOutput := request.Info.Streams && !request.Info.HasTools
		isQueued := queued > newer || (queued > 0 && earlier.Has(request.ID))
		isSmall := request.Length <= buffer.SmallBody
		isOld := now.Sub(attempt.SentAt()) >= oldAfter
		isCandidate := (owesOutput || isQueued) && isSmall && isOld && count < maxOvertaken
		if isCandidate && (onlyQueues || o.laterHasFinished(attempt)) {
			o.found = o.found.With(request.ID)
			count++
		}
	}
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
