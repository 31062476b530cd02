// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/retry"
)

// follower is what awaitTimeout has to know of Raft.
type follower interface {
	LeaderWithID() (raft.ServerAddress, raft.ServerID)
	LastContact() time.Time
}

// beforePreVote is called before Raft gets a pre-vote request.
func (n *Node) beforePreVote(ctx context.Context, r *raft.RequestPreVoteRequest) {
	switch {
	case n.Raft == nil:
	case n.isBehind(r.LastLogTerm, r.LastLogIndex):
		awaitTimeout(ctx, n.Raft, n.cfg.Profile.Heartbeat)
	default:
		first := func() bool { return n.cfg.NodeID < string(r.ID) && n.preVotes.hopes(raft.ServerID(r.ID)) }
		awaitElection(ctx, n.Raft, r.Term, first, n.cfg.Profile.Heartbeat/2)
	}
}

// preVotes are those that this node has asked for, by node: the requests that were not refused.
type preVotes struct{ asked sync.Map } // raft.ServerID -> *raft.RequestPreVoteRequest

// ask notes a request while call is under way, and for as long as it was granted after that.
func (v *preVotes) ask(
	id raft.ServerID,
	r *raft.RequestPreVoteRequest,
	answer *raft.RequestPreVoteResponse,
	call func() error,
) error {
	v.asked.Store(id, r)
	err := call()
	if err != nil || !answer.Granted {
		v.asked.CompareAndDelete(id, r) // and not the request of the next campaign
	}
	return err
}

// hopes reports whether a node may still let this one win, or has.
func (v *preVotes) hopes(id raft.ServerID) bool {
	_, asked := v.asked.Load(id)
	return asked
}

// candidate is what awaitElection has to know of Raft.
type candidate interface {
	State() raft.RaftState
	CurrentTerm() uint64
}

// awaitElection keeps two candidates from taking each other's vote. When the second node of three
// comes up, the request of the first, which has waited for it, meets its own: both are granted,
// each votes for itself, and nobody leads until an election timeout has passed. So a request waits,
// not longer than limit, while this node stands for election itself, if it has voted in that term,
// or goes first. One that the other has refused does not go first: when a leader is lost, the first
// to find out is refused by those who have not, stays a candidate, and the next one is to win at
// once.
func awaitElection(ctx context.Context, c candidate, term uint64, first func() bool, limit time.Duration) {
	retry.PollFor(ctx, limit, time.Millisecond, func() bool {
		return c.State() != raft.Candidate || !first() && c.CurrentTerm() < term
	})
}

// isBehind says whether this node's log ends before the one that is told, as Raft
// compares logs (Raft paper, section 5.4.1).
func (n *Node) isBehind(lastTerm, lastIndex uint64) bool {
	last, err := n.logs.LastIndex()
	if err != nil {
		return false
	}
	var l raft.Log
	if last > 0 {
		if err := n.logs.GetLog(last, &l); err != nil {
			return false // Raft decides
		}
	}
	// A snapshot may reach further than the log.
	if index, term := n.machine.Applied(); index > last {
		l.Index = index
		l.Term = term
	}
	return lastTerm > l.Term || lastTerm == l.Term && lastIndex > l.Index
}

// awaitTimeout is for a candidate that has more than this node. Raft refuses its request for as
// long as it believes in its leader, and the candidate tries again only after an
// election timeout or two. Mostly that is well: the last of a majority to time out
// wins (see Kick). But if this one is behind, and must be refused in its turn, a
// leader is found only then, and leases run out. So a request of a candidate that
// has more than this node waits until this node gives its leader up, too, which is
// soon if the leader is gone.
//
// It waits until f has no leader, or has heard from it, at most half a
// heartbeat timeout: the candidate waits for its answer for a whole one. It does not
// wait for a leader that was heard lately.
func awaitTimeout(ctx context.Context, f follower, heartbeat time.Duration) {
	last := f.LastContact()
	if time.Since(last) < heartbeat/2 {
		return
	}
	retry.PollFor(ctx, heartbeat/2, time.Millisecond, func() bool {
		_, leader := f.LeaderWithID()
		return leader == "" || !f.LastContact().Equal(last)
	})
}
