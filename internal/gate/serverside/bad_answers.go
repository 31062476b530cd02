// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"sync"
	"time"
)

// badAnswers is a server's current run of answers that a broken engine would give. It is safe for
// concurrent use.
type badAnswers struct {
	mu    sync.Mutex
	count int
	// since is when the run's first request came. It is zero if the server may only have been full.
	since time.Time
	// endsInError is set if the latest response had status 500, or an error event.
	endsInError bool
}

// addError counts the error for a request that came at asked. hasQueue is set for a server that does
// not refuse requests when it is full.
func (b *badAnswers) addError(asked time.Time, hasQueue bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.count == 0 && hasQueue {
		b.since = asked
	}
	b.count++
	b.endsInError = true
}

// addWrongText counts the answer to a request that came at asked.
func (b *badAnswers) addWrongText(asked time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.count == 0 {
		b.since = asked
	}
	b.count++
	b.endsInError = false
}

// addGood ends the run, unless the answer's request came earlier. Its text may then have begun before
// the server broke.
func (b *badAnswers) addGood(asked time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.endsInError = false
	if !asked.Before(b.since) {
		b.count = 0
		b.since = time.Time{}
	}
}

func (b *badAnswers) read() (count int, endsInError bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.count, b.endsInError
}
