// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/clock"
)

// kickStep spaces the early candidacies of the voters, so that they do not
// split the vote: the last of a majority to time out wins.
const kickStep = 15 * time.Millisecond

// Kick makes a follower stand for election as soon as it has not heard from the
// leader for one heartbeat timeout. raft alone looks only when a timer of one to
// two timeouts fires, so it needs up to three. Lowering HeartbeatTimeout through
// ReloadConfig fires that timer at once; the value stays legal all the time.
//
// After a start it does so at once, for a cluster that was started as a whole: the last of a
// majority to come up wins. Where somebody leads, the others refuse the pre-vote.
func (n *Node) Kick(ctx context.Context) error {
	heartbeat := n.cfg.Profile.Heartbeat
	timer := time.NewTimer(heartbeat)
	defer timer.Stop()
	if n.votes() {
		n.fireElectionTimer(heartbeat)
	}
	var kicked time.Time // the last contact that was acted on
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
		}
		n.checkQuorum()
		if n.Raft.State() == raft.Leader {
			// When it steps down raft notes a contact: nothing is due before the timer.
			timer.Reset(clock.InAligned(heartbeat - clock.AlignStep/2))
			continue
		}
		last := n.Raft.LastContact()
		if n.Raft.State() != raft.Follower || last.IsZero() || last.Equal(kicked) {
			timer.Reset(heartbeat / 4)
			continue
		}
		due := time.Until(last.Add(heartbeat + time.Millisecond + n.kickStagger()))
		if due > 0 {
			timer.Reset(due)
			continue
		}
		kicked = last
		n.fireElectionTimer(heartbeat)
		timer.Reset(heartbeat / 4)
	}
}

// fireElectionTimer lowers the timeout by a nanosecond and so fires the timer.
func (n *Node) fireElectionTimer(heartbeat time.Duration) {
	rc := n.Raft.ReloadableConfig()
	rc.HeartbeatTimeout = heartbeat + time.Nanosecond
	rc.ElectionTimeout = heartbeat + time.Nanosecond
	if err := n.Raft.ReloadConfig(rc); err != nil {
		n.log.Error("cannot raise the heartbeat timeout", "error", err)
		return
	}
	rc.HeartbeatTimeout = heartbeat
	rc.ElectionTimeout = heartbeat
	if err := n.Raft.ReloadConfig(rc); err != nil {
		n.log.Error("cannot lower the heartbeat timeout", "error", err)
	}
}

// kickStagger is kickStep times this node's place among the voters by id.
func (n *Node) kickStagger() time.Duration {
	return kickStep * time.Duration(max(slices.Index(n.voters(), n.cfg.NodeID), 0))
}

// votes reports whether this node is a voter.
func (n *Node) votes() bool { return slices.Contains(n.voters(), n.cfg.NodeID) }

// voters are their ids, in order.
func (n *Node) voters() (ids []string) {
	configuration := n.Raft.GetConfiguration() // which is there at once
	for _, s := range configuration.Configuration().Servers {
		if s.Suffrage == raft.Voter {
			ids = append(ids, string(s.ID))
		}
	}
	slices.Sort(ids)
	return ids
}
