// SPDX-License-Identifier: Apache-2.0

package member

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// MinDeadVoterTimeout is the lowest Config.DeadVoterTimeout. A reboot must not cost a voter its
// vote.
const MinDeadVoterTimeout = time.Minute

// A replacement is a node that became a voter while another voter was down. Its member record names
// that voter, so that each replacement pays for one removal, whichever node leads. Replicas are
// never promoted for this purpose.

func (m *Membership) replacesDeadVoters() bool {
	return m.cfg.DeadVoterTimeout > 0 && m.cfg.State.FeatureLevel() >= feature.Level2
}

// down reports whether a node has been silent for longer than a healthy one ever is.
func (m *Membership) down(id raft.ServerID) bool { return id != m.cfg.ID && m.silent(id) > heardFor }

// replacementOf returns the voter that replaces another, or an empty ID.
func (p *plan) replacementOf(id raft.ServerID) raft.ServerID {
	for _, v := range p.voters("", "") {
		if p.records[v].GetReplaces() == string(id) {
			return v
		}
	}
	return ""
}

// vacancy returns the voter that a new voter would replace: the one that has been down longest and
// has no replacement yet. It is empty if there is none.
func (m *Membership) vacancy(p *plan) string {
	if !m.replacesDeadVoters() {
		return ""
	}
	var found raft.ServerID
	for _, id := range p.voters("", "") {
		if m.down(id) && p.replacementOf(id) == "" && (found == "" || m.silent(id) > m.silent(found)) {
			found = id
		}
	}
	return string(found)
}

// stillReplaces returns the voter that a record names, unless that one is back or no longer a
// voter.
func (m *Membership) stillReplaces(p *plan, rec *pb.Member) string {
	id := raft.ServerID(rec.GetReplaces())
	if id == m.cfg.ID || !slices.Contains(p.voters("", ""), id) || m.reachable(id) {
		return ""
	}
	return string(id)
}

// goneFor is how long this leader has missed a node. Each term starts at zero: as a follower, this
// node may have been the one that was cut off.
func (m *Membership) goneFor(id raft.ServerID) time.Duration {
	m.mu.Lock()
	since := m.leadingSince
	m.mu.Unlock()
	return min(m.silent(id), m.cfg.Clock.Now().Sub(since))
}

// removeDeadVoter removes at most one voter whose timeout has passed and whose replacement is
// healthy.
func (m *Membership) removeDeadVoter(ctx context.Context, p *plan) error {
	if !m.replacesDeadVoters() {
		return nil
	}
	for _, id := range p.voters(m.cfg.ID, "") {
		by := p.replacementOf(id)
		gone := m.goneFor(id)
		if by == "" || gone < m.cfg.DeadVoterTimeout {
			continue
		}
		caughtUp := by == m.cfg.ID || m.caughtUp(by)
		if !caughtUp || m.holdsLease(id) {
			continue
		}
		if err := m.mayLoseVoter(p, id, false); err != nil {
			return fmt.Errorf("remove dead voter %s: %w", id, err)
		}
		// The first entry makes sure that a removal is in the trail even if this leader fails next.
		if err := m.auditRemoval(ctx, id, by, "Started"); err != nil {
			return err
		}
		if err := m.remove(ctx, p, id); err != nil {
			return err
		}
		m.cfg.Logger.Warn("removed a dead voter; to add its host again, start it with an empty data directory",
			"peer", id,
			"silent_for", gone.Round(time.Second),
			"replacement", by)
		return m.auditRemoval(ctx, id, by, "OK")
	}
	return nil
}

func (m *Membership) holdsLease(id raft.ServerID) bool {
	return slices.ContainsFunc(m.cfg.State.Groups(), func(g *pb.Group) bool {
		return g.GetHolder() == string(id) && m.cfg.LeaseLeft(g) > 0
	})
}

func (m *Membership) auditRemoval(ctx context.Context, id, by raft.ServerID, outcome string) error {
	entry := &pb.AuditEntry{
		Who: string(m.cfg.ID), Role: "node", Node: string(m.cfg.ID), Action: "RemoveDeadVoter",
		Target: fmt.Sprintf("node_id=%s replacement=%s", id, by), Outcome: outcome,
	}
	err := m.propose(ctx, &pb.Command{
		Op: &pb.Command_AppendAudit{AppendAudit: &pb.AppendAudit{Entries: []*pb.AuditEntry{entry}}},
	})
	if err != nil {
		return fmt.Errorf("audit the removal of dead voter %s: %w", id, err)
	}
	return nil
}

// DeadVoterWarnings tells status what Config.DeadVoterTimeout is about to do, or why it cannot.
func (m *Membership) DeadVoterWarnings() []string {
	conf, index := m.cfg.State.Configuration()
	if !m.replacesDeadVoters() || index == 0 {
		return nil
	}
	if m.leader() == "" {
		return nil
	}
	var out []string
	p := &plan{conf: conf, records: m.records()}
	for _, id := range p.voters("", "") {
		if by := p.replacementOf(id); by != "" {
			out = append(out, fmt.Sprintf(
				"voter %s is replaced by %s, and will be removed once the current leader has not heard from it for %v",
				id, by, m.cfg.DeadVoterTimeout,
			))
		} else if m.down(id) {
			out = append(out, fmt.Sprintf("voter %s is down and has no replacement, so it will not be removed: "+
				"start it, join a new node, or use 'hactl member promote'",
				id))
		}
	}
	return out
}
