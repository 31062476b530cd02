// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/clock"
)

// quorumLoss tells a lost quorum from a slow election, in which the voters do respond.
type quorumLoss struct {
	// candidateSince is 0 unless this node is a candidate. It belongs to Kick.
	candidateSince clock.Instant
	last           atomic.Int64
}

// checkQuorum notes the time if this node is a candidate to which no majority responds.
func (n *Node) checkQuorum() {
	q := &n.quorumLoss
	now := n.cfg.Clock.Now()
	grace := n.cfg.Profile.Heartbeat / 2
	switch {
	case n.Raft.State() != raft.Candidate:
		q.candidateSince = 0
	case q.candidateSince == 0:
		q.candidateSince = now
	case now.Sub(q.candidateSince) >= grace:
		voters := n.voters()
		responding := 0
		for _, id := range voters {
			// The first requests for votes precede candidateSince.
			at, ok := n.Transport.LastAnswered(raft.ServerID(id))
			if id == n.cfg.NodeID || ok && at >= q.candidateSince.Add(-n.cfg.Profile.Heartbeat) {
				responding++
			}
		}
		if responding <= len(voters)/2 {
			q.last.Store(int64(now))
		}
	}
}

// NoQuorumAt returns the last time at which a leader knows that there was no quorum, or 0.
func (n *Node) NoQuorumAt() clock.Instant {
	last := clock.Instant(n.quorumLoss.last.Load())
	if n.Raft.LastContact().IsZero() { // it would have followed another node if they had had a quorum: see yields
		return max(last, n.started)
	}
	return last
}
