// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"time"

	"github.com/hastate/hastate/internal/gate/attempts"
)

// AwaitCrashChecks waits until the gate has recorded its crashes and told the other gates.
func (g *Gate) AwaitCrashChecks() {
	g.crashChecks.Wait()
}

// EndCrashGrace lets the server's next lost attempt count as the cause of a crash.
func (s *Server) EndCrashGrace() { s.setCrashGrace(time.Time{}) }

// RenewCrashGrace has the server's latest crash seem to have happened now.
func (s *Server) RenewCrashGrace() { s.setCrashGrace(time.Now().Add(crashGrace)) }

// SuspectAllRequests records two crashes for each request that the server has.
func (s *Server) SuspectAllRequests() {
	table, now := &s.gate.cfg.Suspects, time.Now()
	crash := attempts.Crash{Node: s.gate.cfg.Node}
	for _, attempt := range s.runningAttempts() {
		table.Put(table.Get(attempt.Request.Digest, now).With(crash, now).With(crash, now), now)
	}
}

func (s *Server) setCrashGrace(until time.Time) {
	s.crashes.mu.Lock()
	defer s.crashes.mu.Unlock()
	s.crashes.graceUntil = until
}
