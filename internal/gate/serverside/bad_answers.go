// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"sync"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/gate/exchange"
)

// badAnswers collects a server's errors and wrong texts for the health checks, which alone judge
// them. It is safe for concurrent use.
type badAnswers struct {
	mu sync.Mutex
	// count is evidence.Work.BadAnswers.
	count int
	// since is when the first of those requests came. It is zero if the server may only have been full.
	since time.Time
	// endsInError is set if the latest of them was an error.
	endsInError bool
	// endsInVoid is set if it was a vector without values.
	endsInVoid bool
	// confirmed is evidence.Outdone.InRun.
	confirmed bool
	// requested is the model that the latest of them has named.
	requested string

	errors errorWindow
	// epoch is the server's latest lease, and model its version, when errors was last restarted.
	epoch uint64
	model string
}

// answeredRequest is a request whose result shows whether the server works.
type answeredRequest struct {
	exchange.Identity
	// asked is when it came.
	asked time.Time
	// inference is set if a canary would test the same work.
	inference bool
	// isJudged is set if its answer is counted by its content.
	isJudged bool
	// model is the name in the request.
	model string
}

// addError counts an error. hasQueue is set for a server that does not refuse requests when it is full.
func (b *badAnswers) addError(request answeredRequest, hasQueue bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.errors.addError(request.Identity, time.Now())
	if !request.inference {
		return
	}
	if b.count == 0 && hasQueue {
		b.since = request.asked
	}
	b.count++
	b.endsInError = true
	b.endsInVoid = false
	b.requested = request.model
}

// addSuccess counts a response without an error.
func (b *badAnswers) addSuccess(request answeredRequest) {
	if request.inference && !request.isJudged {
		b.addGood(request.asked)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.errors.addSuccess(request.Identity)
}

// addWrong counts a wrong answer to a request for a model that came at asked.
func (b *badAnswers) addWrong(asked time.Time, model string, isVoid bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.count == 0 {
		b.since = asked
	}
	b.count++
	b.endsInError = false
	b.endsInVoid = isVoid
	b.requested = model
}

// confirm records that another server has served a request which has just failed here.
func (b *badAnswers) confirm() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.confirmed = b.count > 0
}

// latestModel returns the model that the latest bad answer was for.
func (b *badAnswers) latestModel() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.requested
}

// addGood ends the bad answers in a row, unless its request came before them. Its text may then have
// begun before the server broke.
func (b *badAnswers) addGood(asked time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.endsInError = false
	if !asked.Before(b.since) {
		b.count = 0
		b.confirmed = false
		b.since = time.Time{}
	}
}

// follow forgets what says nothing about the server any more: all that came before its failure, and
// the errors of another model or an earlier lease. epoch is 0 without a lease.
func (b *badAnswers) follow(status InstanceStatus, epoch uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if status.Failed || status.Model != b.model || epoch > b.epoch {
		b.errors.restart()
	}
	b.epoch = max(b.epoch, epoch)
	b.model = status.Model

	if status.Failed {
		b.count = 0
		b.confirmed = false
		b.since = time.Time{}
		b.endsInError = false
	}
}

// addTo sets the fields of work that are about answers.
func (b *badAnswers) addTo(work *evidence.Work, now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	work.BadAnswers = b.count
	work.BadModel = b.requested
	work.LastFailed = b.endsInError
	work.LastVoid = b.endsInVoid
	work.Outdone.InRun = b.confirmed
	work.Errors = b.errors.read(now)
	work.Streaks = b.errors.streaks
}
