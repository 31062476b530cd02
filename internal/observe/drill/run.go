// SPDX-License-Identifier: Apache-2.0

package drill

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// An isolation ends after isolationLimit or isolationLeases, whichever is longer.
	isolationLimit  = 15 * time.Second
	isolationLeases = 3
	// phaseTimeout bounds the takeover and the recovery. Each may have to load a model.
	phaseTimeout = adapter.DefaultLoadTimeout
	peerTimeout  = 2 * time.Second
	takeoverPoll = 25 * time.Millisecond
)

// Run runs the drills that are aimed at this node, until ctx ends. It also ends the record of a
// drill that this process did not accept, which is left after a crash.
func (s *Server) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		changed := s.State.SettingsChanged()
		if d := s.State.Drill(); d.GetNodeId() == s.NodeID && !d.GetDone() {
			s.finish(ctx, proto.CloneOf(d))
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return nil
}

// finish runs d and records its result.
func (s *Server) finish(ctx context.Context, d *pb.Drill) {
	s.mu.Lock()
	p := s.accepted
	if p != nil && p.drill.GetId() == d.GetId() {
		s.accepted = nil
	} else {
		p = nil
	}
	s.mu.Unlock()
	d.Done = true
	if p == nil {
		d.Failure = "the drill was interrupted on node " + s.NodeID
	} else if err := s.execute(ctx, p, d); err != nil {
		d.Failure = logText(hastate.Reason(err))
	}
	// The record blocks other drills, so this continues for as long as the node runs.
	_ = poll(ctx, time.Second, func() error {
		ctx, cancel := context.WithTimeout(ctx, rpc.DefaultDeadline)
		defer cancel()
		if _, err := s.record(ctx, d); !errors.Is(err, hastate.ErrPrecondition) {
			return err
		}
		return nil // it has ended already
	})
}

// execute injects the fault, waits for the recovery, and stores the durations in d.
func (s *Server) execute(ctx context.Context, p *plan, d *pb.Drill) error {
	began := time.Now()
	if err := s.takeOver(ctx, p); err != nil {
		return err
	}
	served := time.Now()
	d.TakeoverMs = uint64(served.Sub(began).Milliseconds())
	ctx, cancel := context.WithTimeout(ctx, phaseTimeout)
	defer cancel()
	if err := poll(ctx, time.Second, func() error { return s.recovered(ctx, p) }); err != nil {
		return fmt.Errorf("the group did not recover within %v: %w", phaseTimeout, err)
	}
	d.RecoveryMs = uint64(time.Since(served).Milliseconds())
	switch t := s.transition(d); {
	case t.GetTo() == s.NodeID:
		return fmt.Errorf("no standby took over, and %s is the primary again", s.NodeID)
	case t.GetOutcome() != pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING:
		return fmt.Errorf("standby %s did not take over: %s", t.GetTo(), t.GetDetail())
	}
	return nil
}

// takeOver injects the fault and waits for a new epoch to serve. The fault has ended when it
// returns.
func (s *Server) takeOver(ctx context.Context, p *plan) (err error) {
	d := p.drill
	g, _ := s.State.Group(d.GetGroup())
	if g.GetEpoch() != d.GetEpoch() {
		return errors.New("the primary changed before the fault was injected")
	}
	lease := time.Duration(g.GetTtlMs()) * time.Millisecond
	drain := time.Duration(g.GetPolicy().GetDrainMs()) * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, phaseTimeout+drain+lease)
	defer cancel()
	var observers []string // an isolated node learns of the new primary only from them
	switch d.GetFault() {
	case pb.DrillFault_DRILL_FAULT_KILL_SERVER:
		err = s.Restarters[d.GetGroup()].KillAndRestart(ctx, "killed by a drill")
	case pb.DrillFault_DRILL_FAULT_ISOLATE_NODE:
		heal := s.Isolation.begin(max(isolationLimit, isolationLeases*lease))
		defer heal()
		observers = p.standbys
	default:
		_, err = s.Switchover(ctx, &pb.SwitchoverRequest{Group: d.GetGroup()})
	}
	if errors.Is(err, hastate.ErrOutcomeUnknown) {
		// The leader has changed. If the switchover had not begun, the epoch will never end.
		begun, cancel := context.WithTimeout(ctx, drain+2*lease)
		defer cancel()
		unknown := err
		err = poll(begun, takeoverPoll, func() error {
			if g, _ := s.State.Group(d.GetGroup()); g.GetEpoch() == d.GetEpoch() && g.GetHolder() != "" {
				return unknown
			}
			return nil
		})
	}
	if err != nil {
		return fmt.Errorf("inject the fault: %w", err)
	}
	serves := func(g *pb.Group) bool {
		return g.GetEpoch() > d.GetEpoch() && g.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING
	}
	return poll(ctx, takeoverPoll, func() error {
		for _, node := range observers {
			if serves(s.groupAt(ctx, node, d.GetGroup())) {
				return nil
			}
		}
		if g, _ := s.State.Group(d.GetGroup()); !serves(g) {
			return fmt.Errorf("no new primary served within %v", phaseTimeout)
		}
		return nil
	})
}

// recovered returns nil if a new epoch serves, and the group and the quorum are as redundant as
// before.
func (s *Server) recovered(ctx context.Context, p *plan) error {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	if err := s.Read(ctx); err != nil {
		return err
	}
	if g, _ := s.State.Group(p.drill.GetGroup()); g.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING {
		return errors.New("it has no serving primary")
	}
	st, err := s.Status(ctx, &pb.StatusRequest{AskOthers: true})
	if err != nil {
		return err
	}
	if n := len(standbysOf(st, p.drill.GetGroup()).GetEligibleNodes()); n < len(p.standbys) {
		return fmt.Errorf("eligible standbys: %d, before the drill: %d", n, len(p.standbys))
	}
	if n := st.GetQuorum().GetReachable(); n < p.voters {
		return fmt.Errorf("reachable voters: %d, before the drill: %d", n, p.voters)
	}
	return nil
}

// transition returns the change of the primary that ended the epoch of d, or nil.
func (s *Server) transition(d *pb.Drill) *pb.Transition {
	for _, t := range s.State.History(d.GetGroup(), hastate.MaxHistory) {
		if t.GetEpochBefore() == d.GetEpoch() {
			return t
		}
	}
	return nil
}

// groupAt returns a group as another node has it, even during an isolation, or nil.
func (s *Server) groupAt(ctx context.Context, node, group string) *pb.Group {
	conn, err := s.Conn(raft.ServerID(node))
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithValue(ctx, exemptKey{}, true), peerTimeout)
	defer cancel()
	resp, _ := pb.NewGroupServiceClient(conn).GetGroup(ctx, &pb.GetGroupRequest{
		Group: group,
		Level: pb.ReadLevel_READ_LEVEL_LOCAL,
	})
	return resp.GetGroup()
}

// poll repeats check, with a backoff of up to interval, until it returns nil or ctx ends. It
// returns the last result that the end of ctx did not cause.
func poll(ctx context.Context, interval time.Duration, check func() error) error {
	backoff := retry.Backoff{First: 10 * time.Millisecond, Max: interval}
	last := check()
	for last != nil && backoff.Wait(ctx) == nil {
		if err := check(); err == nil || ctx.Err() == nil {
			last = err
		}
	}
	return last
}

// logText makes a text acceptable to the state machine.
func logText(text string) string {
	text = strings.Join(strings.FieldsFunc(text, unicode.IsControl), " ")
	return strings.ToValidUTF8(text[:min(len(text), hastate.MaxTextBytes)], "")
}
