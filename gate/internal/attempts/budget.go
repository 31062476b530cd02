// SPDX-License-Identifier: Apache-2.0

package attempts

import (
	"sync"
	"time"
)

const (
	// maxCrashes is how many servers may fail with one request, which may be the cause. An SDK also
	// tries three times.
	maxCrashes = 3
	// maxEmptyStreamCrashes is the same for a stream that has begun, and has had no output. No SDK
	// retries that, so it gets only the one further server that a bystander needs.
	maxEmptyStreamCrashes = 2
	// maxInARow is after how many of those, without new output between them, it waits for no
	// further server.
	maxInARow = 2
	// maxLosses bounds the attempts that are lost for any reason.
	maxLosses = 8
	// stallInterval is the time between two spare attempts for stalled engines. It is as long as a
	// prompt may take.
	stallInterval = 2 * time.Minute
)

// Loss is how an attempt ended that a server may have begun.
type Loss struct {
	// Crash is set unless the network is known to be at fault.
	Crash bool
	// Output is set if the client got something new from the attempt.
	Output bool
	// EmptyStream is set if the client has the headers of a stream, and no server has sent output.
	EmptyStream bool
}

// Budget decides whether a request may run again. Its attempts share it, and it is safe for
// concurrent use.
type Budget struct {
	mu sync.Mutex
	// crashes are the losses that count as crashes, and losses counts all.
	crashes []Loss
	losses  int
	// held is how long the request has been without a server since its last loss or response.
	held time.Duration
	// stalled is when its last spare attempt for a stalled engine ended.
	stalled time.Time
	// racedSilence is set once it has had one because its stream fell silent.
	racedSilence bool
	// refundedSilence is set once RefundSilence was called.
	refundedSilence bool
	// escaped is set once SpendEscape was called.
	escaped bool
}

// Lose records a lost attempt.
func (b *Budget) Lose(l Loss) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.losses++
	b.held = 0
	if l.Crash {
		b.crashes = append(b.crashes, l)
	}
}

// Excuse records that the last crash was a failure of the network.
func (b *Budget) Excuse() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.crashes = b.crashes[:max(0, len(b.crashes)-1)]
}

// State returns what the request may still do.
func (b *Budget) State() Allowance {
	b.mu.Lock()
	defer b.mu.Unlock()
	a := Allowance{
		Held:         b.held,
		crashes:      len(b.crashes),
		losses:       b.losses,
		stalled:      b.stalled,
		racedSilence: b.racedSilence,
	}
	for _, l := range b.crashes {
		a.inARow++
		if l.Output {
			a.inARow = 0
		}
		if l.EmptyStream {
			a.emptyStreamCrashes++
		}
	}
	return a
}

// Hold records time without a server.
func (b *Budget) Hold(d time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.held += d
}

// Served records that a server has responded. If the request moves later, it has a new hold time.
func (b *Budget) Served() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.held = 0
}

// SpendStall records a spare attempt for a stalled engine.
func (b *Budget) SpendStall(now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.stalled = now
}

// SpendSilence records a spare attempt for a stream that has had output, and then none.
func (b *Budget) SpendSilence() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.racedSilence = true
}

// RefundSilence records that the silence was probably a fault, because such an attempt has won or the
// network was down. The first call gives the stream one more.
func (b *Budget) RefundSilence() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.refundedSilence {
		b.refundedSilence = true
		b.racedSilence = false
	}
}

// SpendEscape reports whether a stream may leave a server that has not begun to continue it. It
// may once, because that server may only be reading its long prompt.
func (b *Budget) SpendEscape() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	first := !b.escaped
	b.escaped = true
	return first
}

// Allowance is the state of a Budget at one moment. Only a balanced request can go on without
// waiting.
type Allowance struct {
	// Held is how long the request has been without a server since its last loss or response.
	Held               time.Duration
	crashes            int
	inARow             int
	emptyStreamCrashes int
	losses             int
	stalled            time.Time
	racedSilence       bool
}

// MayRun reports whether the request may have another attempt.
func (a Allowance) MayRun(balanced bool) bool {
	mayBeCause := a.crashes >= maxCrashes || a.emptyStreamCrashes >= maxEmptyStreamCrashes
	return !mayBeCause && a.losses < maxLosses && (balanced || a.MayWait())
}

// HasLost reports whether the request has lost an attempt.
func (a Allowance) HasLost() bool { return a.losses > 0 }

// HasCrashed reports whether a server has failed while it had the request.
func (a Allowance) HasCrashed() bool { return a.crashes > 0 }

// LostOnlyOne reports whether it has lost exactly one attempt.
func (a Allowance) LostOnlyOne() bool { return a.losses == 1 }

// MayWait reports whether it may wait for a server to start or to become the primary.
func (a Allowance) MayWait() bool { return a.inARow < maxInARow }

// LastTry reports whether one more crash would end the request. It ignores the lower limit of an
// empty stream, which must still be able to leave a queue or a hung server.
func (a Allowance) LastTry(balanced bool) bool {
	a.crashes++
	a.inARow++
	a.losses++
	return !a.MayRun(balanced)
}

// MayRaceStall reports whether a stalled engine justifies a spare attempt. The stall may be a long
// prompt, which would stall each server that it is sent to.
func (a Allowance) MayRaceStall(now time.Time) bool { return now.Sub(a.stalled) >= stallInterval }

// MayRaceSilentStream reports whether a stream's silence alone justifies a spare attempt. Healthy
// servers are silent while they buffer a tool call.
func (a Allowance) MayRaceSilentStream() bool { return !a.racedSilence }
