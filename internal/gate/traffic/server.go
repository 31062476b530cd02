// SPDX-License-Identifier: Apache-2.0

package traffic

import (
	"net/netip"
	"sync"
	"time"
)

const (
	// A run of failures is reported from minFailures on, while failingPercent of its requests fail.
	minFailures, failingPercent = 5, 90
	// minDuration is how long requests must fail before the server is blamed.
	minDuration = 3 * time.Second
	// maxGap without a failure ends a run.
	maxGap = time.Minute
	// recoveryStreak successes in a row end an outage.
	recoveryStreak = 3
	// healthyStreak successes in a row show that a server works.
	healthyStreak = 10
	maxClients    = 256
)

// Attempt is one request that a primary has handled.
type Attempt struct {
	Epoch  uint64
	Client netip.Addr
	// Fingerprint is equal for equal requests that change no state. It is 0 for other requests.
	Fingerprint uint64
	Failed      bool
}

// Server judges a model server by its responses. Failures alone prove nothing, because the
// requests may be bad. The server is blamed only if most of several clients fail, a request fails
// that it served earlier, or a canary fails.
type Server struct {
	mu    sync.Mutex
	epoch uint64
	// served is a direct-mapped cache of the fingerprints of successful requests.
	served    [256]uint64
	streak    int
	hasServed bool
	run       failureRun
	blamed    time.Time
}

type failureRun struct {
	first    time.Time
	last     time.Time
	requests int
	failed   int
	// clients has each client's failures minus its successes.
	clients map[netip.Addr]int
	// proven is set once a request has failed that is known to be good.
	proven bool
}

func (r *failureRun) serverAtFault() bool {
	if r.failed < minFailures || r.last.Sub(r.first) < minDuration {
		return false
	}
	failing := 0
	for _, balance := range r.clients {
		if balance > 0 {
			failing++
		}
	}
	return 2*failing > len(r.clients) && (failing > 1 || r.proven)
}

// Record adds an attempt.
func (s *Server) Record(a Attempt) {
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	if a.Epoch < s.epoch {
		return
	}
	if a.Epoch > s.epoch {
		s.epoch = a.Epoch
		s.run = failureRun{}
		s.streak = 0
		s.hasServed = false
	}
	r := &s.run
	known := &s.served[a.Fingerprint%uint64(len(s.served))]
	weight := 1
	if a.Failed {
		if now.Sub(r.last) > maxGap {
			*r = failureRun{first: now, clients: map[netip.Addr]int{}}
		}
		r.failed++
		r.last = now
		s.streak = 0
		r.proven = r.proven || a.Fingerprint != 0 && *known == a.Fingerprint
	} else {
		*known = a.Fingerprint
		if a.Fingerprint == 0 {
			clear(s.served[:]) // a change of state can make a good request bad
		}
		s.streak++
		if s.streak >= healthyStreak {
			s.hasServed = true
			s.blamed = time.Time{}
		}
		weight = -1
		r.proven = false
	}
	r.requests++
	if s.streak >= recoveryStreak || 100*r.failed < failingPercent*r.requests {
		*r = failureRun{}
	} else if _, seen := r.clients[a.Client]; seen || len(r.clients) < maxClients {
		r.clients[a.Client] += weight
	}
}

// CanaryFailed confirms the current run of failures.
func (s *Server) CanaryFailed() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.run.proven = true
}

// Reset forgets the failures of a server that has restarted or loaded another model.
func (s *Server) Reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.run = failureRun{}
	s.blamed = time.Time{}
}

// Health is what the responses of a server show.
type Health struct {
	// Failed counts the failed requests since Since. It is zero unless nearly all requests fail.
	Failed int
	// Requests counts all requests since then, and is zero when Failed is.
	Requests int
	Since    time.Time
	// AtFault is set if these failures are the server's fault.
	AtFault bool
	// Blamed is the last failure that was the server's fault, or zero if it has recovered.
	Blamed time.Time
	// HasServed is set if the server has worked at some time in the epoch.
	HasServed bool
}

// Judge evaluates the attempts of the group's current epoch, and remembers a finding of fault.
func (s *Server) Judge(epoch uint64) Health {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := Health{HasServed: s.hasServed && s.epoch == epoch}
	if r := &s.run; s.epoch == epoch && r.failed >= minFailures && time.Since(r.last) <= maxGap {
		h.Failed = r.failed
		h.Requests = r.requests
		h.Since = r.first
		h.AtFault = r.serverAtFault()
		if h.AtFault {
			s.blamed = r.last
		}
	}
	h.Blamed = s.blamed
	return h
}
