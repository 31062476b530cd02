// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/clock"
)

// Each join is several entries, and each entry costs every follower an append and an announcement
// of its commit. When a large cluster starts, that is quadratic. So while configurations follow
// each other closely, replicas get one append per quiet time, with all that has gathered. This only
// delays Raft's own calls, and no quorum waits for a replica.

const (
	// burstQuiets is how many quiet times may pass between two configurations of one burst, and
	// after its last.
	burstQuiets = 10
	// fewReplicas is the most replicas whose appends never gather.
	fewReplicas = 5
)

// burst describes the newest configuration that this node has stored as the leader.
type burst struct {
	at clock.Instant
	// replicas are those whose appends gather, none for the first configuration of a burst.
	replicas map[raft.ServerID]bool
}

// noteConfigurations runs before entries are sent, so a promoted replica gets its promotion as a
// voter.
func (t *Transport) noteConfigurations(entries []*raft.Log) {
	for _, e := range entries {
		if e.Type != raft.LogConfiguration || !t.watch.surelyLeads(e.Term) {
			continue
		}
		replicas := map[raft.ServerID]bool{}
		for _, s := range raft.DecodeConfiguration(e.Data).Servers {
			if s.Suffrage == raft.Nonvoter {
				replicas[s.ID] = true
			}
		}
		if len(replicas) <= fewReplicas || t.currentBurst() == nil {
			replicas = nil
		}
		t.burst.Store(&burst{at: t.opts.Clock.Now(), replicas: replicas})
	}
}

// currentBurst is nil in a settled cluster.
func (t *Transport) currentBurst() *burst {
	b := t.burst.Load()
	if b != nil && t.opts.Clock.Now().Sub(b.at) > burstQuiets*t.opts.Quiet {
		t.burst.CompareAndSwap(b, nil) // so that later calls do not read the clock
		return nil
	}
	return b
}

// gathers reports whether the peer gets only Raft's own appends now, one per quiet time.
func (l *pipeline) gathers() bool {
	b := l.p.t.currentBurst()
	return b != nil && b.replicas[l.p.id]
}

// gather holds a call of Raft's until the next append is due. Called with send held, which others
// may have while it waits.
func (l *pipeline) gather() {
	due := time.NewTimer(l.told.at.Add(l.p.t.opts.Quiet).Sub(l.p.t.opts.Clock.Now()))
	defer due.Stop()
	l.send.Unlock()
	defer l.send.Lock()
	select {
	case <-due.C:
	case <-l.ctx.Done():
	}
}
