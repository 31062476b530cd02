// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/eligibility"
	"github.com/hastate/hastate/internal/primary/failsafe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Limits and defaults.
const (
	// maxCalls bounds the short calls to peers that are under way at once, over all groups. Calls
	// to a host that is lost take all their time, and others wait for them. With four times as
	// many, answers of those that are there come too late on a busy host with two cores.
	maxCalls = 256
	// maxSleep bounds one sleep of the loop: Go's timers stand still while the
	// machine is suspended.
	maxSleep = time.Second

	firstRetry, lastRetry = 50 * time.Millisecond, time.Second
	// noInstance is until the next attempt for a group that has no instance at all. The first that
	// is reported ends it.
	noInstance = time.Hour

	// DefaultPromoteTimeout and DefaultDrain are for groups whose policy has none.
	DefaultPromoteTimeout = 10 * time.Second
	DefaultDrain          = 10 * time.Second
)

// State is the replicated state as this node has applied it. fsm.Machine has it.
type State interface {
	Group(name string) (*pb.Group, bool)
	Groups() []*pb.Group
	Instances(group string) []*pb.Instance
	History(group string, limit int) []*pb.Transition
	// Rollout is the newest of a group, Rollouts that of every group that had one.
	Rollout(group string) (*pb.Rollout, bool)
	Rollouts() []*pb.Rollout
	Applied() (index, term uint64)
	// Changed is closed at the next change of a group or instance, renewals
	// included. It is to be got before looking.
	Changed() <-chan struct{}
	// ChangedIn("") is Changed without the renewals.
	ChangedIn(group string) <-chan struct{}
}

// Proposer brings a command to the log.
type Proposer interface {
	Propose(ctx context.Context, cmd *pb.Command) (*pb.Result, error)
}

// Peers asks nodes, this one included. Every ctx has a deadline.
type Peers interface {
	Canvass(ctx context.Context, nodeID string, req *peerpb.CanvassRequest) (*peerpb.CanvassResponse, error)
	Nominate(ctx context.Context, nodeID string, req *peerpb.NominateRequest) (*peerpb.NominateResponse, error)
	Granted(ctx context.Context, nodeID string, req *peerpb.GrantedRequest) (*peerpb.GrantedResponse, error)
	Fence(ctx context.Context, nodeID string, req *peerpb.FenceRequest) (*peerpb.FenceResponse, error)
	CancelDrain(ctx context.Context, nodeID string, req *peerpb.CancelDrainRequest) (*peerpb.CancelDrainResponse, error)
}

// Config is what a Coordinator needs; all is required but LoggedBy, OffSite, Clock and Logger.
type Config struct {
	NodeID string
	// Term is the one in which this node leads.
	Term uint64
	// Nominations counts the nominations of this node, over all its coordinators,
	// for as long as the node lives: see number.
	Nominations *atomic.Uint32
	State       State
	// StoredAt is not earlier than when this node first stored the log entry.
	StoredAt func(index uint64) clock.Instant
	// Promises are this node's failsafe renewals, and FeatureLevel is the cluster's. Both may be
	// nil.
	Promises     *failsafe.Promises
	FeatureLevel func() uint32
	// LoggedBy is by when, on the wall clock of a leader, an entry was in the log that this node
	// found there when it was started; the zero time: it came later, or nothing is known. nil: it
	// never is.
	LoggedBy func(index uint64) time.Time
	// LastModel returns the name of the model with which a group was last served, or "". It may be
	// nil.
	LastModel func(group string) string
	// WeightsDiffer reports whether two nodes' servers are known to have different weights. It may be nil.
	WeightsDiffer func(group, node, other string) bool
	// OffSite returns the off-site replicas; nil: there are none.
	OffSite  func() eligibility.OffSite
	Proposer Proposer
	Peers    Peers
	Profile  election.Profile
	Clock    clock.Clock
	Logger   *slog.Logger
}

// Coordinator is the leader's side of the leases. Its methods may be called by
// many goroutines; Run must be called once.
type Coordinator struct {
	cfg  Config
	log  *slog.Logger
	born clock.Instant
	// calls has room for maxCalls.
	calls chan struct{}
	// poke wakes the loop; it has room for one.
	poke chan struct{}
	// sleepers are the primaries that sleep, or have no model, by group, as of lookedForSleepers.
	// They belong to the loop.
	sleepers          map[string]sleeper
	lookedForSleepers clock.Instant
	// wg counts attempts and orders. It is only added to under mu while ctx is set.
	wg sync.WaitGroup

	// mu guards ctx, started and groups with all that is in them.
	mu sync.Mutex
	// ctx is Run's, nil while it does not run.
	ctx     context.Context
	started bool
	groups  map[string]*standing
}

// standing is what the loop remembers of a group.
type standing struct {
	// busy is closed when the attempt that is under way ends; nil if there is none.
	busy chan struct{}
	// cancel ends that attempt.
	cancel context.CancelFunc
	// order is under way; nil if there is none.
	order *order
	// tries counts attempts in a row that found nobody, nextTry ends their
	// back-off, which an instance that changes (newest) ends early.
	tries   int
	nextTry clock.Instant
	newest  uint64
	// expired is the last renewal of the lease that the last failed attempt tried to replace.
	expired uint64
	// unserved counts grants in a row that did not end in SERVING.
	unserved int
	alarmed  bool
	// relieved is when this leader last tried to replace a primary that slept; 0: never. Those that
	// succeeded are also in the history: see lastRelief.
	relieved clock.Instant
	// reserved are the sleeping or cold standbys that nominations keep awake.
	reserved []string
	// drained is the epoch whose holder was asked to drain at drains.
	drained uint64
	drains  clock.Instant
	// vacant is the epoch that was first seen released at since.
	vacant uint64
	since  clock.Instant
}

// New checks the configuration; it does no I/O.
func New(cfg Config) (*Coordinator, error) {
	if cfg.Clock == nil {
		cfg.Clock = clock.Boot{}
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.NodeID == "" ||
		cfg.Term == 0 ||
		cfg.Nominations == nil ||
		cfg.State == nil ||
		cfg.StoredAt == nil ||
		cfg.Proposer == nil ||
		cfg.Peers == nil {
		return nil, fmt.Errorf("%w: a coordinator needs a node id, a term, a count of nominations, the state, "+
			"stored-at times, a proposer and peers",
			hastate.ErrInvalid)
	}
	if err := cfg.Profile.Validate(); err != nil {
		return nil, fmt.Errorf("%w: profile %q: %w", hastate.ErrInvalid, cfg.Profile.Name, err)
	}
	return &Coordinator{
		cfg: cfg, log: cfg.Logger.With("term", cfg.Term),
		calls: make(chan struct{}, maxCalls), poke: make(chan struct{}, 1),
		groups: map[string]*standing{},
	}, nil
}

// Run keeps every group in the best hands until ctx ends, which the caller lets
// happen when this node leads no more. The caller has seen an entry of this term
// applied. It waits for all attempts and orders and returns ctx's error.
func (c *Coordinator) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c.mu.Lock()
	if c.started {
		c.mu.Unlock()
		return errors.New("the coordinator was already started")
	}
	c.born = c.cfg.Clock.Now()
	c.ctx = ctx
	c.started = true
	c.mu.Unlock()

	timer := time.NewTimer(maxSleep)
	defer timer.Stop()
	for ctx.Err() == nil {
		// A renewal gives nobody anything to do but later, and with many groups there is always
		// one.
		changed := c.cfg.State.ChangedIn("")
		timer.Reset(c.scan())
		c.lookForSleepers()
		select {
		case <-ctx.Done():
		case <-changed:
		case <-c.poke:
		case <-timer.C:
		}
	}
	c.mu.Lock()
	c.ctx = nil
	c.mu.Unlock()
	c.wg.Wait()
	return ctx.Err()
}

// scan looks at every group and says when it wants to look again.
func (c *Coordinator) scan() time.Duration {
	next := maxSleep
	groups := c.cfg.State.Groups()
	for _, g := range groups {
		next = min(next, c.consider(g))
	}
	c.forgetDeleted(groups)
	return max(next, 0)
}

// forgetDeleted drops what is remembered of groups that are no more: one that comes back begins
// anew.
func (c *Coordinator) forgetDeleted(groups []*pb.Group) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.groups) <= len(groups) {
		return
	}
	there := make(map[string]bool, len(groups))
	for _, g := range groups {
		there[g.GetName()] = true
	}
	maps.DeleteFunc(c.groups, func(name string, s *standing) bool {
		return !there[name] && s.busy == nil && s.order == nil
	})
}

// consider starts what a group needs, unless something is under way for it, and
// returns how long that stands.
func (c *Coordinator) consider(g *pb.Group) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.standing(g.GetName())
	s.vacantSince(g, c.cfg.Clock.Now()) // notes it, also for an order that is under way
	if s.busy != nil || s.order != nil || c.ctx == nil {
		return maxSleep
	}
	c.remember(s, g)
	d := c.decide(g, s.nextTry, election.WantNone)
	early := d.Left - c.lead()
	switch {
	case d.Do == election.ProposeCalm:
		c.attempt(s, func(ctx context.Context) { c.calm(ctx, g) })
	case d.Do == election.Elect, d.Left > 0 && early <= 0:
		c.attempt(s, func(ctx context.Context) { c.elected(s, g, c.lookFor(ctx, g)) })
	case d.Left > 0:
		return min(early, d.Wait)
	}
	return d.Wait
}

// remember notes what g tells about past attempts. The caller holds mu.
func (c *Coordinator) remember(s *standing, g *pb.Group) {
	// The phase stays SERVING after a lease has expired, so only a new renewal shows that there is
	// a primary.
	if g.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING && g.GetLastRenew() != s.expired {
		if s.alarmed {
			c.log.Info("the group has a primary again", "group", g.GetName(), "primary", g.GetHolder())
		}
		s.tries = 0
		s.unserved = 0
		s.nextTry = 0
		s.alarmed = false
	}
	if s.nextTry != 0 && s.tries > 0 && c.newestInstance(g.GetName()) != s.newest {
		s.nextTry = 0
	}
}

// vacantSince is since when this leader has seen that the group has no holder: from now on, if that
// is news; 0 if it has one. The time of an earlier vacancy is not that of the next. The caller
// holds mu.
func (s *standing) vacantSince(g *pb.Group, now clock.Instant) clock.Instant {
	if g.GetPhase() != pb.GroupPhase_GROUP_PHASE_VACANT {
		return 0
	}
	if s.vacant != g.GetEpoch() || s.since == 0 {
		s.vacant = g.GetEpoch()
		s.since = now
	}
	return s.since
}

// attempt runs fn aside. The caller holds mu and has seen that nothing is under
// way for the group.
func (c *Coordinator) attempt(s *standing, fn func(context.Context)) {
	ctx, cancel := context.WithCancel(c.ctx)
	busy := make(chan struct{})
	s.busy = busy
	s.cancel = cancel
	c.wg.Go(func() {
		defer cancel()
		fn(ctx)
		c.mu.Lock()
		s.busy = nil
		s.cancel = nil
		c.mu.Unlock()
		close(busy)
		c.wake()
	})
}

// elected notes how an attempt ended.
func (c *Coordinator) elected(s *standing, g *pb.Group, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.cfg.Clock.Now()
	s.newest = c.newestInstance(g.GetName())
	switch {
	case err == nil:
		s.tries = 0
		// A candidate that was granted and gave up before it served was not there
		// to choose for a while: more grants than instances are a sign that this
		// leads nowhere fast.
		s.unserved++
		if s.unserved > len(c.cfg.State.Instances(g.GetName())) {
			s.nextTry = now.Add(retryAfter(s.unserved))
		}
	case errors.Is(err, errMoved), errors.Is(err, context.Canceled):
		s.nextTry = 0
		if errors.Is(err, errMoved) {
			c.log.Debug("the group changed concurrently", "group", g.GetName(), "error", err)
		}
	default:
		if none := (*noneError)(nil); s.alarmed {
			// It was said.
		} else if errors.As(err, &none) {
			c.log.Warn("the group has no primary and no candidate can take over", "group", g.GetName(), "error", err)
		} else {
			c.log.Info("the group has no primary yet: its grant could not be committed",
				"group", g.GetName(),
				"error", err)
		}
		s.alarmed = true
		s.expired = g.GetLastRenew()
		s.nextTry = now.Add(retryAfter(s.tries))
		if s.newest == 0 {
			s.nextTry = now.Add(noInstance)
		}
		s.tries++
	}
}

func (c *Coordinator) standing(group string) *standing {
	s := c.groups[group]
	if s == nil {
		s = &standing{}
		c.groups[group] = s
	}
	return s
}

// decide asks election.Decide. What it depends on is read in the order that it
// demands.
func (c *Coordinator) decide(g *pb.Group, nextTry clock.Instant, want election.Want) election.Decision {
	v := election.GroupView{
		Group:        g,
		Leader:       election.LeaderView{BarrierApplied: true, RenewStoredAt: c.renewedAt(g)},
		Slack:        c.cfg.Profile.GrantSlack,
		NextTry:      nextTry,
		Want:         want,
		HoldTimedOut: c.holdTimedOut(g),
		CalmSince:    max(c.born, c.storedAt(g.GetEpoch())),
		Unserved: g.GetHeld() &&
			g.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING &&
			c.transition(g).GetOutcome() != pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING,
	}
	v.Now = c.cfg.Clock.Now()
	return election.Decide(v)
}

// storedAt is for entries that exist; 0 stands for none.
func (c *Coordinator) storedAt(index uint64) clock.Instant {
	if index == 0 {
		return 0
	}
	return c.cfg.StoredAt(index)
}

// lead is how long before the end of a lease the candidates are asked, and how
// long they may take to answer.
func (c *Coordinator) lead() time.Duration {
	return c.cfg.Profile.Heartbeat / 2
}

// newestInstance changes when an instance of the group does.
func (c *Coordinator) newestInstance(group string) uint64 {
	var newest uint64
	for _, i := range c.cfg.State.Instances(group) {
		newest = max(newest, i.GetRevision())
	}
	return newest
}

func (c *Coordinator) calm(ctx context.Context, g *pb.Group) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Profile.Lease)
	defer cancel()
	cmd := &pb.Command{Op: &pb.Command_Calm{Calm: &pb.Calm{Group: g.GetName(), IfEpoch: g.GetEpoch()}}}
	res, err := c.cfg.Proposer.Propose(ctx, cmd)
	if err == nil {
		err = hastate.FromResult(res, g.GetName(), g.GetEpoch())
	}
	if err != nil {
		c.log.Debug("cannot reset the failover count", "group", g.GetName(), "error", err)
		// Not at once again, whatever the reason.
		_ = retry.Sleep(ctx, firstRetry)
	}
}

func (c *Coordinator) wake() {
	select {
	case c.poke <- struct{}{}:
	default:
	}
}

// retryAfter is a back-off that doubles from firstRetry to lastRetry.
func retryAfter(tries int) time.Duration { return retry.Delay(tries, firstRetry, lastRetry) }
