// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"slices"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Memory is what a spare passes to its node's next process in a reload. Different releases exchange
// it as JSON. Each field is that of the same name in Controller, Policy or Decision.
type Memory struct {
	Starts        starts
	Moves         []*pb.SpareMove
	ReservedUntil time.Time

	Need pb.SpareNeed
	Why  string

	SettlingUntil  time.Time
	LoadUntil      time.Time
	QueuedFor      time.Duration
	ServerCapacity float64
}

// Memory returns what the next process needs to go on. Call it after Run has returned.
func (c *Controller) Memory() Memory {
	c.mu.Lock()
	defer c.mu.Unlock()
	return Memory{
		Starts:         c.starts,
		Moves:          slices.Clone(c.moves),
		ReservedUntil:  c.reservedUntil,
		Need:           c.decision.Need,
		Why:            c.decision.Why,
		SettlingUntil:  c.policy.settlingUntil,
		LoadUntil:      c.policy.loadUntil,
		QueuedFor:      c.policy.queuedFor,
		ServerCapacity: c.policy.serverCapacity,
	}
}

// Restore continues where the previous process has left off. Call it before Run.
func (c *Controller) Restore(memory Memory) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.starts = memory.Starts
	c.moves = memory.Moves
	c.reservedUntil = memory.ReservedUntil
	c.decision = Decision{Need: memory.Need, Why: memory.Why}
	c.policy = Policy{
		last:           c.decision,
		decidedAt:      time.Now(),
		settlingUntil:  memory.SettlingUntil,
		loadUntil:      memory.LoadUntil,
		queuedFor:      memory.QueuedFor,
		serverCapacity: memory.ServerCapacity,
	}
	c.published = c.currentStatus()
	c.reportInstance()
}

// ForChangedServer returns the part of a memory that still holds if the server's command or
// environment has changed. The new server is untested.
func (m Memory) ForChangedServer() Memory {
	return Memory{
		Starts:         starts{TrialDue: true},
		Moves:          m.Moves,
		ReservedUntil:  m.ReservedUntil,
		LoadUntil:      m.LoadUntil,
		ServerCapacity: m.ServerCapacity,
	}
}

// FirstMemory is the memory of a spare that has never run.
func FirstMemory() Memory { return Memory{Starts: starts{TrialDue: true}} }
