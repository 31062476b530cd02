// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/exchange"
)

// slowReading is the time per byte of a prompt on a CPU.
const slowReading = 3 * time.Millisecond

// stalled reports whether the health checks find that the server makes no progress.
func (s InstanceStatus) stalled() bool {
	return s.Suspicion.Stuck > 0 && !s.Failed
}

// causes returns the requests that stay with a stalled server, because it may be working on them.
func (s *Server) causes(status InstanceStatus) (causes balance.Causes) {
	if s.slots.yielding.Load() {
		return "" // all requests have to leave
	}
	for _, attempt := range s.runningAttempts() {
		if s.mayBeCause(attempt, status) {
			causes = causes.With(attempt.Request.ID)
		}
	}
	return causes
}

// mayBeCause reports whether the server may still be reading an attempt's prompt, which could then stall
// the next server too.
func (s *Server) mayBeCause(attempt *exchange.Attempt, status InstanceStatus) bool {
	size := attempt.Request.Length
	mayTake := max(status.Suspicion.PromptTime, time.Duration(size)*slowReading)
	isLarge := balance.IsUnusuallyLarge(size, s.largestAnswered.Load())
	return awaitsFirstOutput(attempt) && isLarge && status.Suspicion.Stuck < mayTake
}

func awaitsFirstOutput(attempt *exchange.Attempt) bool {
	return waitsForEngine(attempt) && attempt.Outputs() == 0
}

// noteAnswered records the wait and the size of a request that has had its first output. One that
// has stalled the server does not make its size ordinary.
func (v *Visit) noteAnswered() {
	server := v.server
	now := time.Now()
	v.crash.firstOutput = now
	server.noteAnsweredAfter(min(now.Sub(v.attempt.SentAt()), now.Sub(v.request.Upload.LastProgress(now))))
	if v.request.Length > server.largestAnswered.Load() && !server.status().stalled() {
		server.largestAnswered.Store(v.request.Length)
	}
}

// noteAnsweredAfter records how long a request has waited for this server or another of its model,
// with a good end.
func (s *Server) noteAnsweredAfter(wait time.Duration) {
	for {
		longest := s.longestAnswered.Load()
		if int64(wait) <= longest || s.longestAnswered.CompareAndSwap(longest, int64(wait)) {
			return
		}
	}
}
