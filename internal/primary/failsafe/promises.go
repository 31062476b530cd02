// SPDX-License-Identifier: Apache-2.0

// Package failsafe keeps a healthy primary in service while the Raft log makes no progress.
// Promises renews leases without a disk (ADR 18), and Locator finds primaries without a current
// state.
package failsafe

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sync/errgroup"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// State is the replicated state as this node has applied it.
type State interface {
	Group(name string) (*pb.Group, bool)
	Configuration() (raft.Configuration, uint64)
	FeatureLevel() uint32
}

// Raft is what raftnode.Node knows of membership changes.
type Raft interface {
	SettledConfiguration() uint64
	PromotedAt() clock.Instant
}

// Config is what Promises needs. All fields but StorageFailure are required.
type Config struct {
	State State
	Raft  Raft
	// Suspended reports that this node cannot speak as a member, as during a recovery.
	Suspended func() bool
	// StorageFailure returns an error once this process can never lead again. Its state may be
	// unreadable then.
	StorageFailure func() error
	// CanGrant reports that this node is the leader and its disk works.
	CanGrant func() bool
	// Ask calls Give on a voter, which may be this node.
	Ask   func(ctx context.Context, voter string, req *pb.PromiseRequest) error
	Clock clock.Clock
}

// Promises is one node's part in failsafe renewals: as a holder, as a voter and as the leader.
type Promises struct {
	cfg     Config
	started clock.Instant

	mu     sync.RWMutex
	groups map[string]election.Promise
	served map[string]servingRequest
}

// New must be called with the data directory locked, so that no earlier process still runs.
func New(cfg Config) *Promises {
	return &Promises{
		cfg:     cfg,
		started: cfg.Clock.Now(),
		groups:  map[string]election.Promise{},
		served:  map[string]servingRequest{},
	}
}

// Collect asks every voter for a promise. If it succeeds before deadline, the lease counts as
// renewed at any time before the call. The lease may have expired, but must not have been released.
// The voters keep paused and resumedAgo for Evidence.
func (p *Promises) Collect(
	ctx context.Context,
	lease election.Lease,
	deadline clock.Instant,
	paused, resumedAgo time.Duration,
) error {
	if err := feature.Require(p.cfg.State.FeatureLevel(), feature.Level3, "a failsafe renewal"); err != nil {
		return err
	}
	members, index := p.cfg.State.Configuration()
	if len(members.Servers) == 0 {
		return refusal("the voters are not known")
	}
	overrun := lease.Overrun(deadline)
	if g, _ := p.cfg.State.Group(lease.Group()); overrun > 0 && index > max(lease.Epoch(), g.GetLastRenew()) {
		// A former voter may have proposed a grant.
		return refusal("the membership may have changed since the lease expired")
	}
	// The TTL of a request is how long it outlives the lease.
	req := &pb.PromiseRequest{
		Group:              lease.Group(),
		Epoch:              lease.Epoch(),
		TtlMs:              uint32((overrun + time.Millisecond - 1).Milliseconds()),
		ConfigurationIndex: index,
	}
	req.PausedMs = clock.Millis(paused)
	req.ResumedAgoMs = clock.Millis(resumedAgo)
	calls, ctx := errgroup.WithContext(ctx)
	for _, s := range members.Servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		calls.Go(func() error {
			if err := p.cfg.Ask(ctx, string(s.ID), req); err != nil {
				return fmt.Errorf("no promise from %s: %w", s.ID, err)
			}
			return nil
		})
	}
	return calls.Wait()
}

func refusal(why string) error { return fmt.Errorf("%w: %s", hastate.ErrPrecondition, why) }

// Give promises not to grant a group for one lease, or returns why it cannot.
func (p *Promises) Give(req *pb.PromiseRequest) error {
	g, known := p.cfg.State.Group(req.GetGroup())
	switch settled := p.cfg.Raft.SettledConfiguration(); {
	case p.cfg.Suspended():
		return refusal("the node is suspended or recovering")
	case settled == 0 || settled != req.GetConfigurationIndex():
		return refusal("the membership is changing")
	case !known && (p.cfg.StorageFailure == nil || p.cfg.StorageFailure() == nil):
		return refusal("the group is not known")
	case g.GetEpoch() > req.GetEpoch(), g.GetEpoch() == req.GetEpoch() && (g.GetRevoked() || g.GetHolder() == ""):
		return refusal("the epoch was revoked or has ended")
	case req.GetTtlMs() > 0 && p.cfg.CanGrant():
		// Otherwise a holder that cannot reach some other voter would delay the grant with each
		// attempt.
		return refusal("the lease has lapsed, and the leader can grant a new one")
	}
	if !p.update(req.GetGroup(), func(e *election.Promise, now clock.Instant) bool {
		return e.Give(req.GetEpoch(), time.Duration(req.GetTtlMs())*time.Millisecond, p.started, now)
	}) {
		return refusal("the node has restarted or proposed a grant since the lease expired")
	}
	p.noteServing(req)
	return nil
}

// GivenAt is when this node last promised for a group, or 0. A nil Promises never has.
func (p *Promises) GivenAt(group string) clock.Instant {
	if p == nil {
		return 0
	}
	p.mu.RLock()
	defer p.mu.RUnlock()
	return p.groups[group].GivenAt
}

// WaitFrom is the latest time at which the lease of a group may have had a failsafe renewal. A new
// voter was not asked before its promotion. A restart or a snapshot needs no such rule, since the
// last renewal in the log then counts as just stored.
func (p *Promises) WaitFrom(group string) clock.Instant {
	if p == nil {
		return 0
	}
	return max(p.GivenAt(group), p.cfg.Raft.PromotedAt())
}

// Close must succeed before the leader acts on a lease that it has waited out. It fails if a
// promise was given meanwhile, and otherwise keeps the lease from being revived.
func (p *Promises) Close(g *pb.Group) bool {
	return p == nil ||
		g.GetPhase() == pb.GroupPhase_GROUP_PHASE_VACANT ||
		p.update(g.GetName(), func(e *election.Promise, now clock.Instant) bool {
			return e.Close(g.GetEpoch(), time.Duration(g.GetTtlMs())*time.Millisecond, now)
		})
}

// forgetAfter is far longer than any lease.
const forgetAfter = 24 * time.Hour

func (p *Promises) update(group string, change func(*election.Promise, clock.Instant) bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.cfg.Clock.Now()
	e, known := p.groups[group]
	if !known && len(p.groups) >= hastate.MaxGroups { // some were deleted
		for name, old := range p.groups {
			if now.Sub(max(old.GivenAt, old.ClosedAt)) > forgetAfter {
				delete(p.groups, name)
				delete(p.served, name)
			}
		}
	}
	ok := change(&e, now)
	p.groups[group] = e
	return ok
}
