// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/exchange"
)

// minLargeRequest is the size in bytes up to which each request is ordinary.
const minLargeRequest = 1 << 10

// stalled reports whether the health checks have ejected the server because it makes no progress.
func (s InstanceStatus) stalled() bool {
	return s.Suspicion.Stuck > 0 && !s.Failed
}

// causes returns the requests that stay with a stalled server, because it may be working on them.
func (s *Server) causes(status InstanceStatus) (causes balance.Causes) {
	if s.slots.yielding.Load() {
		return "" // all requests have to leave
	}
	running := s.runningAttempts()
	if large := s.unusuallyLarge(running); large != nil {
		causes = causes.With(large.Request.ID)
	}
	if oldest := oldestUnstreamed(running); oldest != nil && status.Suspicion.MayBeWorking {
		causes = causes.With(oldest.Request.ID)
	}
	return causes
}

// unusuallyLarge returns the largest request without output, if it has more than twice the size of
// any that the server has answered. Otherwise it returns nil.
func (s *Server) unusuallyLarge(running []*exchange.Attempt) (largest *exchange.Attempt) {
	size := max(minLargeRequest, 2*s.largestAnswered.Load())
	for _, attempt := range running {
		if awaitsFirstOutput(attempt) && attempt.Request.Length > size {
			largest = attempt
			size = attempt.Request.Length
		}
	}
	return largest
}

// oldestUnstreamed returns the request that a server would be working on unseen if it took them in
// turn, or nil.
func oldestUnstreamed(running []*exchange.Attempt) (oldest *exchange.Attempt) {
	for _, attempt := range running {
		isOlder := oldest == nil || attempt.Began().Before(oldest.Began())
		if isOlder && awaitsFirstOutput(attempt) && !attempt.Request.Info.Streams {
			oldest = attempt
		}
	}
	return oldest
}

func awaitsFirstOutput(attempt *exchange.Attempt) bool {
	return waitsForEngine(attempt) && attempt.Outputs() == 0
}

// noteAnswered records the size of a request that has had its first output. One that has stalled
// the server does not make its size ordinary.
func (v *Visit) noteAnswered() {
	server := v.server
	if v.request.Length > server.largestAnswered.Load() && !server.status().stalled() {
		server.largestAnswered.Store(v.request.Length)
	}
}
