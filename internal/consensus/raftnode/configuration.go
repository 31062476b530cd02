// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"slices"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/clock"
)

// noteConfigurations runs before entries are stored or sent, on one goroutine at a time.
func (l entryLog) noteConfigurations(logs ...*raft.Log) {
	for _, e := range logs {
		if e.Type == raft.LogConfiguration && e.Index > l.configuration.Load() {
			l.configuration.Store(e.Index)
		}
	}
}

// SettledConfiguration returns the index of the applied configuration, or 0 if the log may have a
// newer one.
func (n *Node) SettledConfiguration() uint64 {
	if applied, _ := n.machine.Applied(); applied < n.storedConfiguration.Load() {
		return 0
	}
	_, index := n.machine.Configuration()
	return index
}

// notePromotion runs before committed entries are applied.
func (m *applier) notePromotion(logs []*raft.Log) {
	votes := func(c raft.Configuration) bool {
		return slices.ContainsFunc(c.Servers, func(s raft.Server) bool {
			return s.ID == m.id && s.Suffrage == raft.Voter
		})
	}
	for _, e := range logs {
		if e.Type != raft.LogConfiguration {
			continue
		}
		// One batch may both demote and promote this node.
		if before, _ := m.Configuration(); !votes(before) || !votes(raft.DecodeConfiguration(e.Data)) {
			m.promotedAt.Store(int64(m.clock.Now()))
		}
	}
}

// PromotedAt is not earlier than the commit of the entry that last made this node a voter. It does
// not cover an entry that was applied before a restart, or came in a snapshot.
func (n *Node) PromotedAt() clock.Instant { return clock.Instant(n.applier.promotedAt.Load()) }
