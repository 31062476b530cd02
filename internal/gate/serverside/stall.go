// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/exchange"
)

const (
	// minLargeRequest is the size in bytes up to which each request is ordinary.
	minLargeRequest = 1 << 10
	// causeStays is for how long a stall keeps the request that may have caused it.
	causeStays = 30 * time.Second
	// slowReading is the time per byte of a prompt on a CPU. A request that would take longer than
	// causeStays at that speed stays longer, or one long prompt would stop all servers.
	slowReading = 3 * time.Millisecond
)

// stalled reports whether the health checks have ejected the server because it makes no progress.
func (s InstanceStatus) stalled() bool {
	return s.Suspicion.Stuck > 0 && !s.Failed
}

// causes returns the requests that stay with a stalled server, because it may be working on them.
func (s *Server) causes(status InstanceStatus) (causes balance.Causes) {
	if s.slots.yielding.Load() {
		return "" // all requests have to leave
	}
	if cause := s.likelyCause(s.runningAttempts(), status); cause != nil {
		causes = causes.With(cause.Request.ID)
	}
	return causes
}

// likelyCause returns the request that could stall the next server too, or nil. That is the largest
// one without output, if it has more than twice the size of any that the server has answered.
func (s *Server) likelyCause(running []*exchange.Attempt, status InstanceStatus) (largest *exchange.Attempt) {
	size := max(minLargeRequest, 2*s.largestAnswered.Load())
	for _, attempt := range running {
		if awaitsFirstOutput(attempt) && attempt.Request.Length > size {
			largest = attempt
			size = attempt.Request.Length
		}
	}
	if status.Suspicion.Stuck >= max(causeStays, time.Duration(size)*slowReading) {
		return nil
	}
	return largest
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
