// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// AwaitFollower waits until a peer follows this leader now and has the log up to index: it has
// accepted an append that was sent after the call. The error is why ctx is done, or that the
// transport is closed. It needs pipelines.
//
// A node that was just started stands for election at first. Raft would take no notice of an offer
// of leadership then, nor of the leader for as long as an election lasts.
func (t *Transport) AwaitFollower(ctx context.Context, id raft.ServerID, index uint64) error {
	p, err := t.peer(id)
	if err != nil {
		return err
	}
	begun := t.opts.Clock.Now()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for {
		// Raft opens a pipeline to a peer that has caught up. It ends when something goes wrong.
		if l := p.pipeline.Load(); l != nil && l.ctx.Err() == nil {
			if _, accepted := t.evidence.inTerm(id, t.watch.term()); accepted >= begun && l.has.Load() >= index {
				return nil
			}
			l.probe()
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-p.ctx.Done():
			return context.Cause(p.ctx)
		}
	}
}

// Probe asks as few of the voters for an answer as QuorumSentAt needs, those that answer soonest,
// over their pipelines. That costs a fraction of heartbeats to all. It does not wait. False: too
// few have a pipeline in which all is answered, and nobody was asked. Who gets no evidence soon
// calls AskNow.
func (t *Transport) Probe(voters []raft.ServerID) bool {
	type candidate struct {
		*pipeline
		took int64
	}
	need := len(voters)/2 + 1
	free := make([]candidate, 0, len(voters))
	t.mu.Lock()
	for _, id := range voters {
		if id == t.opts.ID {
			need--
		} else if p := t.peers[id]; p != nil {
			if l := p.pipeline.Load(); l != nil && l.has.Load() != 0 && len(l.slots) == 0 && !l.deaf.Load() {
				free = append(free, candidate{l, l.roundTrip.Load()})
			}
		}
	}
	t.mu.Unlock()
	if len(free) < need {
		return false
	}
	slices.SortFunc(free, func(a, b candidate) int { return cmp.Compare(a.took, b.took) })
	for _, c := range free[:need] {
		c.probe()
	}
	return true
}

// probe has the peer asked for an answer, unless that is about to happen.
func (l *pipeline) probe() {
	select {
	case l.probes <- struct{}{}:
	default:
	}
}

// sendProbe sends an append without entries, of which Raft does not know, if all that was sent is
// answered. Called with send held.
func (l *pipeline) sendProbe() error {
	if l.told.term == 0 || len(l.slots) > 0 || !l.p.t.opts.Serving() {
		return nil
	}
	committed, _ := l.p.t.commits.idle(0, 0) // It stands for the append that would have told of that in passing.
	return l.append(nil, committed, nil)
}
