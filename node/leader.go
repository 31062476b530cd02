// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sync/errgroup"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/aligned"
	"github.com/hastate/hastate/internal/coordinate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/transport"
)

// followLeadership runs runAsLeader exactly while this node leads: once per
// term, and never two at a time. raft's notifications are complete but block
// raft, so a goroutine only collapses them into the newest.
func (n *Node) followLeadership(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-n.leadership.wake:
		}
		if !n.leadership.leads.Load() {
			continue
		}
		term, err := n.leadTerm(ctx)
		if err != nil {
			return err
		}
		if n.leadership.leads.Load() && ctx.Err() == nil && n.raft.State() == raft.Leader {
			// Leading still, but the term ended for another reason: begin anew.
			n.log.Warn("restarting leader tasks", "term", term)
			n.leadership.poke()
		}
	}
}

// leadTerm runs the leader's duties for one term.
func (n *Node) leadTerm(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	term := n.raft.CurrentTerm()
	// Raft asks this at each event whether it is wanted, on the goroutine on which it happens:
	// a leader whose state changes does not lead in its term any more.
	over := raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		if state, changed := o.Data.(raft.RaftState); changed && state != raft.Leader {
			cancel()
		}
		return false
	})
	n.raft.RegisterObserver(over)
	defer n.raft.DeregisterObserver(over)
	if n.raft.State() != raft.Leader || n.raft.CurrentTerm() != term { // it was over before
		return term, nil
	}
	err := n.runAsLeader(ctx, term)
	if err != nil && ctx.Err() == nil {
		n.log.Error("leader tasks stopped", "term", term, "error", err)
		timer := time.NewTimer(n.cfg.Profile.Heartbeat)
		defer timer.Stop()
		select {
		case <-ctx.Done():
		case <-timer.C:
		}
	}
	return term, nil
}

// runAsLeader is the role as a function: everything that only a leader does
// happens inside it. The barrier comes first: until an entry of its own term is
// applied, a new leader does not know what has been committed before it.
func (n *Node) runAsLeader(ctx context.Context, term uint64) error {
	if err := n.applyBarrier(); err != nil {
		return fmt.Errorf("barrier of term %d: %w", term, err)
	}
	if n.raft.State() != raft.Leader || n.raft.CurrentTerm() != term {
		return nil
	}
	n.leadership.barrier.Store(term)
	defer n.leadership.barrier.Store(0)
	n.leadership.terms.Add(1)
	n.log.Info("leading", "term", term)
	defer n.log.Info("no longer leading", "term", term)

	coordinator, err := coordinate.New(coordinate.Config{
		NodeID: n.cfg.NodeID, Term: term, Nominations: &n.leadership.nominations, State: n.machine, StoredAt: n.logs.StoredAt, LoggedBy: n.found.loggedBy,
		Proposer: n.proposer, Peers: n.peers, Profile: n.cfg.Profile, Clock: n.cfg.Clock, Logger: n.log,
	})
	if err != nil {
		return err
	}
	n.leadership.coordinator.Store(coordinator)
	defer n.leadership.coordinator.Store(nil)

	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return n.ensureCluster(ctx) })
	g.Go(func() error { return coordinator.Run(ctx) })
	g.Go(func() error { return coordinator.Rollouts(ctx) })
	g.Go(func() error { return n.members.Reconcile(ctx) })
	g.Go(func() error { return n.expire(ctx) })
	return g.Wait()
}

// applyBarrier returns when this node has applied an entry of its own term, one without commands. Raft's own Barrier would be
// kept from the state: where one has its state from a snapshot behind that, and another from the log, what they have reached
// would differ until somebody writes, and with that node as the leader reads at the others would wait for as long.
func (n *Node) applyBarrier() error {
	future := n.raft.Apply(nil, barrierTimeout)
	if err := future.Error(); err != nil {
		return err
	}
	if err, halted := future.Response().(error); halted {
		return err
	}
	n.transport.Committed(future.Index(), transport.AtOnce) // and with it what older leaders have not told
	return nil
}

// ensureCluster writes the cluster id and this node's member record, once.
func (n *Node) ensureCluster(ctx context.Context) error {
	if n.machine.ClusterID() == "" {
		result, err := n.proposer.Propose(ctx, &pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{ClusterId: n.identity.ClusterID()}}})
		if err == nil {
			err = hastate.FromResult(result, "", 0)
		}
		if err != nil && ctx.Err() == nil {
			return fmt.Errorf("write the cluster id: %w", err)
		}
	}
	if mine := n.identity.ClusterID(); mine != n.machine.ClusterID() && ctx.Err() == nil {
		return fmt.Errorf("cluster id is %q on disk but %q in the log: this data directory mixes files of two clusters", mine, n.machine.ClusterID())
	}
	<-ctx.Done()
	return nil
}

// expire proposes the removal of sessions and writers whose time has passed, late and
// never early, and moves the age of the state on, from which the next leader knows for how
// long they have been idle.
func (n *Node) expire(ctx context.Context) error {
	n.expiry.Reset(ctx, n.cfg.Clock.Now())
	defer n.expiry.Stop()
	tick := time.NewTimer(aligned.In(expireInterval))
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
			tick.Reset(aligned.In(expireInterval))
		}
		for {
			next := n.expiry.Next(n.cfg.Clock.Now(), maxExpire)
			if next == nil || !n.proposeExpiry(ctx, next) {
				break
			}
		}
	}
}

// proposeExpiry reports whether the command was applied. What was not is proposed again.
func (n *Node) proposeExpiry(ctx context.Context, cmd *pb.Command) bool {
	_, err := n.proposer.Propose(ctx, cmd)
	if err != nil && ctx.Err() == nil && !errors.Is(err, hastate.ErrNotLeader) && !errors.Is(err, hastate.ErrNoLeader) {
		n.log.Warn("cannot propose an expiry; will retry", "error", err)
	}
	return err == nil
}

const (
	barrierTimeout = 10 * time.Second
	expireInterval = 500 * time.Millisecond
	maxExpire      = 1000
)
