// SPDX-License-Identifier: Apache-2.0

package member

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// passTimeout bounds one pass of Reconcile.
const passTimeout = 10 * time.Second

// Reconcile keeps the member records in step with Raft's configuration, makes replicas voters when
// they have caught up, and removes replaced voters, while this node leads, until ctx ends.
func (m *Membership) Reconcile(ctx context.Context) error {
	var told string
	for {
		if m.leads() {
			err := m.pass(ctx)
			if text := describe(err); text != told {
				told = text
				if text != "" && ctx.Err() == nil {
					m.cfg.Logger.Warn("cannot reconcile the membership", "error", text)
				}
			}
		}
		if retry.Sleep(ctx, clock.InAligned(m.cfg.Interval)) != nil {
			return nil
		}
	}
}

// describe is the text of an error that is worth a line in the log.
func describe(err error) string {
	if err == nil || errors.Is(err, hastate.ErrNotLeader) || errors.Is(err, hastate.ErrNoLeader) {
		return ""
	}
	return err.Error()
}

// pass does the next thing that there is to do.
func (m *Membership) pass(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, passTimeout)
	defer cancel()
	return m.change(ctx, func(ctx context.Context, p *plan) error {
		for _, s := range p.conf.Servers {
			if want := m.wanted(p, s); want != nil && !proto.Equal(want, agreed(p.records[s.ID])) {
				return m.update(ctx, p.records[s.ID], want)
			}
		}
		for id := range p.records {
			if _, ok := p.server(id); !ok {
				return m.clearUp(ctx, id)
			}
		}
		// A report of it may have come when its node had just been removed.
		for _, in := range m.cfg.State.Instances("") {
			if _, ok := p.server(raft.ServerID(in.GetNodeId())); !ok {
				return m.clearUp(ctx, raft.ServerID(in.GetNodeId()))
			}
		}
		var last error
		for _, s := range p.conf.Servers {
			if s.Suffrage != raft.Nonvoter || !p.records[s.ID].GetPromoteWhenCaughtUp() || !m.caughtUp(s.ID) {
				continue
			}
			// One change, then look afresh: the plan is old after it.
			if last = m.promote(ctx, p, s); last == nil {
				return nil
			}
		}
		return cmp.Or(m.removeDeadVoter(ctx, p), last)
	})
}

// update replaces a member's record, and logs an upgrade or a rollback.
func (m *Membership) update(ctx context.Context, old, want *pb.Member) error {
	if err := m.record(ctx, want); err != nil {
		return err
	}
	if old.GetVersion() != "" && old.GetVersion() != want.GetVersion() {
		m.cfg.Logger.Info("member has changed its version",
			"peer", want.GetNodeId(), "from", old.GetVersion(), "to", want.GetVersion())
	}
	return nil
}

// caughtUp reports whether a replica may become a voter now. That one is still
// far behind, or gone, is nothing to complain about.
func (m *Membership) caughtUp(id raft.ServerID) bool {
	seen, ok := m.cfg.Seen(id)
	return ok &&
		seen.Age <= seenFor &&
		m.reachable(id) &&
		seen.Applied > 0 &&
		seen.Applied+m.cfg.CatchUp >= m.cfg.Raft.CommitIndex()
}

// agreed is the part of a record that is replicated.
func agreed(rec *pb.Member) *pb.Member {
	if rec == nil {
		return nil
	}
	return &pb.Member{
		NodeId: rec.GetNodeId(), Address: rec.GetAddress(), Role: rec.GetRole(),
		PromoteWhenCaughtUp: rec.GetPromoteWhenCaughtUp(), Version: rec.GetVersion(), Replaces: rec.GetReplaces(),
	}
}

// wanted is the record that a server of the configuration should have; nil if
// that cannot be said yet. A voter gets one only when it has been seen with data:
// before that nobody knows where it is.
func (m *Membership) wanted(p *plan, s raft.Server) *pb.Member {
	rec := p.records[s.ID]
	seen, ok := m.cfg.Seen(s.ID)
	withData := s.ID == m.cfg.ID || (ok && seen.Applied > 0)
	if rec == nil && s.Suffrage == raft.Voter && !withData {
		return nil
	}
	want := &pb.Member{
		NodeId:  string(s.ID),
		Address: rec.GetAddress(),
		Role:    roleOf(s.Suffrage),
		Version: cmp.Or(seen.Version, rec.GetVersion()),
	}
	if address := m.cfg.Address(s.ID); address != "" && (rec == nil || m.reachable(s.ID)) {
		want.Address = address // it answers there: it may have moved
	}
	if s.ID == m.cfg.ID {
		want.Version = m.cfg.Version
	}
	if want.GetAddress() == "" {
		return nil // nobody knows where it is
	}
	want.PromoteWhenCaughtUp = s.Suffrage != raft.Voter && rec.GetPromoteWhenCaughtUp()
	if s.Suffrage == raft.Voter {
		want.Replaces = m.stillReplaces(p, rec)
	}
	return want
}
