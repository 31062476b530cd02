// SPDX-License-Identifier: Apache-2.0

package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/eligibility"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// DefaultCatchUp is how many log entries a replica may be behind to be made a
	// voter.
	DefaultCatchUp = 1024
	// DefaultTimeout bounds one change whose caller gave no deadline.
	DefaultTimeout = 10 * time.Second

	// defaultInterval is the time between two looks of Reconcile.
	defaultInterval = 250 * time.Millisecond
	// seenFor is how long a node's own word about itself counts.
	seenFor = 5 * time.Second
	// heardFor is how long a node that does not lead counts another as reachable
	// after it has heard from it: they exchange a word every second.
	heardFor = 3 * time.Second
)

// Raft is the part of *raft.Raft that is needed.
type Raft interface {
	State() raft.RaftState
	CurrentTerm() uint64
	CommitIndex() uint64
	LeaderWithID() (raft.ServerAddress, raft.ServerID)
	AddNonvoter(id raft.ServerID, address raft.ServerAddress, prevIndex uint64, timeout time.Duration) raft.IndexFuture
	AddVoter(id raft.ServerID, address raft.ServerAddress, prevIndex uint64, timeout time.Duration) raft.IndexFuture
	DemoteVoter(id raft.ServerID, prevIndex uint64, timeout time.Duration) raft.IndexFuture
	RemoveServer(id raft.ServerID, prevIndex uint64, timeout time.Duration) raft.IndexFuture
	LeadershipTransferToServer(id raft.ServerID, address raft.ServerAddress) raft.Future
}

// State is the replicated state of this node; fsm.Machine is.
type State interface {
	ClusterID() string
	FeatureLevel() uint32
	// Applied is how far the log has been applied here.
	Applied() (index, term uint64)
	// Configuration is Raft's newest applied one and the index of its entry, which
	// raft itself does not tell.
	Configuration() (raft.Configuration, uint64)
	Members() []*pb.Member
	Groups() []*pb.Group
	Instances(group string) []*pb.Instance
}

// Proposer puts commands into the log; propose.Node does.
type Proposer interface {
	Propose(ctx context.Context, cmd *pb.Command) (*pb.Result, error)
}

// Reach tells when a node last answered; transport.Transport does.
type Reach interface {
	LastAnswered(id raft.ServerID) (clock.Instant, bool)
}

// Seen is what a node last said of itself.
type Seen struct {
	Applied uint64
	Version string
	// FeatureLevel and RoleCertificate are as in its Hello.
	FeatureLevel    uint32
	RoleCertificate bool
	// Age is how long ago that was.
	Age time.Duration
	// Grace is how much older than usual the news of a running node may be, because of the way that
	// it takes.
	Grace time.Duration
}

// Config is what New needs. All functions and interfaces are required.
type Config struct {
	ID       raft.ServerID
	Version  string
	Raft     Raft
	State    State
	Proposer Proposer
	Reach    Reach
	// Barrier tells whether an entry of the present leader's own term has been
	// applied here, and which term that was.
	Barrier func() (term uint64, applied bool)
	// Seen tells what a node last said of itself.
	Seen func(id raft.ServerID) (Seen, bool)
	// Greet asks who answers at an address.
	Greet func(ctx context.Context, address string) (*peerpb.HelloResponse, error)
	// CanLead returns when a node could lead at once: it answers now and has the log. The error
	// says why it cannot by the end of ctx.
	CanLead func(ctx context.Context, id raft.ServerID) error
	// LeaseLeft is for how long the leader has to count with the holder of a group that was read
	// after Barrier; 0: its lease is over.
	LeaseLeft func(g *pb.Group) time.Duration
	// Address tells where a node is reached that has no member record yet, this
	// one included; "" if that is not known.
	Address func(id raft.ServerID) string
	// RoleCertificate is whether this node's certificate has the node role.
	RoleCertificate bool
	Clock           clock.Clock
	// Heartbeat: a node that has not answered for twice as long counts as not
	// reachable.
	Heartbeat time.Duration
	// CatchUp, 0: DefaultCatchUp.
	CatchUp uint64
	// Interval between two looks of Reconcile while members come or go; 0: 250 ms.
	Interval time.Duration
	// DeadVoterTimeout is how long a voter must be silent before it is removed in favor of its
	// replacement; 0: never.
	DeadVoterTimeout time.Duration
	// Lag is what ReplicaLag measures with.
	Lag    LagMeter
	Logger *slog.Logger
}

func (c *Config) complete() error {
	if c.ID == "" ||
		c.Raft == nil ||
		c.State == nil ||
		c.Proposer == nil ||
		c.Reach == nil ||
		c.Barrier == nil ||
		c.Seen == nil ||
		c.Greet == nil ||
		c.CanLead == nil ||
		c.LeaseLeft == nil ||
		c.Address == nil ||
		c.Clock == nil {
		return errors.New("member: Config needs ID, Raft, State, Proposer, Reach, Barrier, Seen, Greet, CanLead, " +
			"LeaseLeft, Address and Clock")
	}
	if c.Heartbeat <= 0 || c.Interval < 0 {
		return fmt.Errorf("member: heartbeat %v must be positive and interval %v not negative", c.Heartbeat, c.Interval)
	}
	c.CatchUp = cmp.Or(c.CatchUp, DefaultCatchUp)
	c.Interval = cmp.Or(c.Interval, defaultInterval)
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return nil
}

// Membership changes and describes the members.
type Membership struct {
	cfg     Config
	started clock.Instant

	// changing has room for one token: whoever holds it may change something.
	changing chan struct{}

	mu sync.Mutex
	// failed are the handovers of leadership that failed last. Guarded by mu.
	failed failures
	// lookedTerm is the newest term in which it mattered who answers, lookedAt when
	// that was first asked. Guarded by mu.
	lookedTerm uint64
	lookedAt   time.Time
	// leadingSince is lookedAt on Config.Clock. Guarded by mu.
	leadingSince clock.Instant
}

// New does no I/O.
func New(cfg Config) (*Membership, error) {
	if err := cfg.complete(); err != nil {
		return nil, err
	}
	return &Membership{cfg: cfg, started: cfg.Clock.Now(), changing: make(chan struct{}, 1)}, nil
}

// Members is what this node knows of the members: those of Raft's configuration,
// with their records. The leader knows who can be reached; any other node tells
// whom it has heard from lately, directly or through a directory.
func (m *Membership) Members() []*pb.Member {
	conf, _ := m.cfg.State.Configuration()
	records := m.records()
	leader := m.leader()
	var out []*pb.Member
	for _, s := range conf.Servers {
		rec := records[s.ID]
		one := &pb.Member{
			NodeId:              string(s.ID),
			Address:             cmp.Or(rec.GetAddress(), m.cfg.Address(s.ID)),
			Role:                roleOf(s.Suffrage),
			PromoteWhenCaughtUp: rec.GetPromoteWhenCaughtUp(),
			Version:             rec.GetVersion(),
			Leader:              s.ID == leader,
			Replaces:            rec.GetReplaces(),
		}
		if s.ID == m.cfg.ID {
			one.Reachable = true
			one.Version = m.cfg.Version
			one.AppliedIndex, _ = m.cfg.State.Applied()
			out = append(out, one)
			continue
		}
		seen, ok := m.cfg.Seen(s.ID)
		if ok {
			one.AppliedIndex = seen.Applied
			one.Version = cmp.Or(seen.Version, one.GetVersion())
		}
		one.Reachable = m.Answers(s.ID)
		one.LastContactMs = uint64(max(0, m.silent(s.ID).Milliseconds()))
		out = append(out, one)
	}
	slices.SortFunc(out, func(a, b *pb.Member) int { return cmp.Compare(a.GetNodeId(), b.GetNodeId()) })
	return out
}

// OffSite returns the replicas in zones without voters.
func (m *Membership) OffSite() eligibility.OffSite { return eligibility.FindOffSite(m.cfg.State) }

// ReplicaLag returns how far each replica is behind.
func (m *Membership) ReplicaLag() []*pb.ReplicaLag {
	return m.cfg.Lag.Replicas(m.cfg.ID, m.Members(), m.OffSite(), m.cfg.Clock.Now())
}

// leader is empty if none is known.
func (m *Membership) leader() raft.ServerID {
	if m.cfg.Raft.State() == raft.Leader {
		return m.cfg.ID
	}
	_, leader := m.cfg.Raft.LeaderWithID()
	return leader
}

// Answers reports whether another node can be reached as far as this one knows. It costs little:
// gates ask for each read.
func (m *Membership) Answers(id raft.ServerID) bool {
	switch m.leader() {
	case m.cfg.ID:
		return m.reachable(id)
	case id:
		return true // Raft knows a leader only while it hears from it
	}
	seen, told := m.cfg.Seen(id)
	return told && m.silent(id) <= heardFor+seen.Grace
}

// silent is how long ago this node last heard from another: since it was started if it never
// did. Both kinds of news count. Raft's requests are answered to a leader alone: one that has
// just won would have nothing newer of the former leader than the last election.
func (m *Membership) silent(id raft.ServerID) time.Duration {
	now := m.cfg.Clock.Now()
	at, answered := m.cfg.Reach.LastAnswered(id)
	seen, told := m.cfg.Seen(id)
	switch {
	case answered && told:
		return min(now.Sub(at), seen.Age)
	case answered:
		return now.Sub(at)
	case told:
		return seen.Age
	}
	return now.Sub(m.started)
}

func (m *Membership) records() map[raft.ServerID]*pb.Member {
	out := make(map[raft.ServerID]*pb.Member)
	for _, rec := range m.cfg.State.Members() {
		out[raft.ServerID(rec.GetNodeId())] = rec
	}
	return out
}

func roleOf(s raft.ServerSuffrage) pb.MemberRole {
	if s == raft.Voter {
		return pb.MemberRole_MEMBER_ROLE_VOTER
	}
	return pb.MemberRole_MEMBER_ROLE_REPLICA
}

// reachable reports whether a node has answered lately.
func (m *Membership) reachable(id raft.ServerID) bool {
	if id == m.cfg.ID {
		return true
	}
	at, ok := m.cfg.Reach.LastAnswered(id)
	return ok && m.cfg.Clock.Now().Sub(at) <= 2*m.cfg.Heartbeat
}

// leads reports whether this node leads and knows what was committed before its
// term.
func (m *Membership) leads() bool {
	term, applied := m.cfg.Barrier()
	return applied && m.cfg.Raft.State() == raft.Leader && m.cfg.Raft.CurrentTerm() == term
}

func (m *Membership) notLeader() error {
	_, id := m.cfg.Raft.LeaderWithID()
	if id == "" || id == m.cfg.ID {
		return &hastate.NotLeaderError{}
	}
	return &hastate.NotLeaderError{LeaderID: string(id), LeaderAddress: m.cfg.Address(id)}
}
