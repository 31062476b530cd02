// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/transport"
)

// barrierTimeout bounds the wait for Raft to accept the barrier.
const barrierTimeout = 10 * time.Second

// leadership is what raft last said, in a form that can be looked at any time.
type leadership struct {
	leads atomic.Bool
	// barrier is the term whose own-term barrier this leader has applied, 0 if none.
	barrier atomic.Uint64
	// terms counts the terms led, for people.
	terms atomic.Uint64
	// wake has room for one: it says that something changed. Never closed.
	wake chan struct{}
}

// Duties is the work of a leader in one term. It must return when ctx ends.
type Duties func(ctx context.Context, term uint64) error

// TermsLed counts the terms that this process has led.
func (n *Node) TermsLed() uint64 { return n.leadership.terms.Load() }

func (l *leadership) poke() { retry.Wake(l.wake) }

// WatchLeadership drains raft's notifications: raft blocks while nobody does.
func (n *Node) WatchLeadership(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case leads := <-n.notify:
			n.leadership.leads.Store(leads)
			n.leadership.poke()
		}
	}
}

// Barrier tells which term's barrier has been applied.
func (n *Node) Barrier() (uint64, bool) {
	term := n.leadership.barrier.Load()
	return term, term != 0
}

// Lead runs duties exactly while this node leads: once per
// term, and never two at a time. raft's notifications are complete but block
// raft, so a goroutine only collapses them into the newest.
func (n *Node) Lead(ctx context.Context, duties Duties) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-n.leadership.wake:
		}
		if !n.leadership.leads.Load() {
			continue
		}
		term := n.leadTerm(ctx, duties)
		if n.leadership.leads.Load() && ctx.Err() == nil && n.Raft.State() == raft.Leader {
			// Leading still, but the term ended for another reason: begin anew.
			n.log.Warn("restarting leader tasks", "term", term)
			n.leadership.poke()
		}
	}
}

// leadTerm runs the leader's duties for one term.
func (n *Node) leadTerm(ctx context.Context, duties Duties) uint64 {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	term := n.Raft.CurrentTerm()
	// Raft asks this at each event whether it is wanted, on the goroutine on which it happens:
	// a leader whose state changes does not lead in its term any more.
	over := raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		if state, changed := o.Data.(raft.RaftState); changed && state != raft.Leader {
			cancel()
		}
		return false
	})
	n.Raft.RegisterObserver(over)
	defer n.Raft.DeregisterObserver(over)
	if n.Raft.State() != raft.Leader || n.Raft.CurrentTerm() != term { // it was over before
		return term
	}
	err := n.runAsLeader(ctx, term, duties)
	if err != nil && ctx.Err() == nil {
		n.log.Error("leader tasks stopped", "term", term, "error", err)
		_ = retry.Sleep(ctx, n.cfg.Profile.Heartbeat)
	}
	return term
}

// runAsLeader is the role as a function: everything that only a leader does
// happens inside it. The barrier comes first: until an entry of its own term is
// applied, a new leader does not know what has been committed before it.
func (n *Node) runAsLeader(ctx context.Context, term uint64, duties Duties) error {
	if err := n.applyBarrier(); err != nil {
		return fmt.Errorf("barrier of term %d: %w", term, err)
	}
	if n.cfg.BeforeLeading != nil {
		if err := n.cfg.BeforeLeading(ctx); err != nil {
			return err
		}
	}
	if n.Raft.State() != raft.Leader || n.Raft.CurrentTerm() != term {
		return nil
	}
	n.leadership.barrier.Store(term)
	defer n.leadership.barrier.Store(0)
	n.leadership.terms.Add(1)
	n.log.Info("leading", "term", term)
	defer n.log.Info("no longer leading", "term", term)
	return duties(ctx, term)
}

// applyBarrier returns when this node has applied an entry of its own term, one without commands.
// Raft's own Barrier would be kept from the state: where one has its state from a snapshot behind
// that, and another from the log, what they have reached would differ until somebody writes, and
// with that node as the leader reads at the others would wait for as long.
func (n *Node) applyBarrier() error {
	future := n.Raft.Apply(nil, barrierTimeout)
	if err := future.Error(); err != nil {
		return err
	}
	if err, halted := future.Response().(error); halted {
		return err
	}
	n.Transport.Committed(future.Index(), transport.AtOnce) // and with it what older leaders have not told
	return nil
}
