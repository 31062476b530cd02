// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/failsafe"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// MaxScheduleAhead bounds how far ahead a switchover may be scheduled.
	MaxScheduleAhead = 24 * time.Hour
	// DefaultClientIdle is after how long without a write a writer's number is
	// forgotten.
	DefaultClientIdle = 10 * time.Minute

	retryMin = 10 * time.Millisecond
	retryMax = 200 * time.Millisecond
)

// Config is what New needs. All interfaces are required.
type Config struct {
	NodeID  string
	Version string
	// Profile gives the name for Status and the interval of watch heartbeats.
	Profile election.Profile

	State      State
	Proposer   Proposer
	Reader     Reader
	Raft       Raft
	Log        Log
	Peers      Peers
	Groups     Groups
	Membership Membership
	Snapshots  Snapshots
	Policy     rpc.Policy
	Greeter    Greeter
	Holders    Holders
	Clock      clock.Clock

	// Address tells the gRPC address of a node; nil: the id.
	Address func(raft.ServerID) string
	// Promises are this node's failsafe renewals. It may be nil.
	Promises *failsafe.Promises
	// InTouch says whether this node hears of what the others commit; nil: always.
	// Watches end when it does not: their clients go on at another node.
	InTouch func() bool
	// Current says whether the state of this node was as new as the leader's a short while ago;
	// nil: always.
	Current func() bool
	// Problems is what is wrong with this node, which the Status of all nodes tells; nil: nothing.
	Problems func() []problem.Problem
	// CheckRoutes tests the connections that this node's gate needs, and so updates Problems and
	// Ineligible. It returns when its context ends, at the latest; nil: there are none.
	CheckRoutes func(context.Context)
	// Ineligible is why the local instance of a group is no usable standby although a canvass does
	// not say so, or empty. It is for Status alone; nil: always empty.
	Ineligible func(group string) string
	// Traffic returns the recent requests of this node's gate; nil: there are none.
	Traffic func() *pb.GateTraffic
	// AppGates returns the application gates that report to this node; nil: there are none.
	AppGates func() []*pb.AppGateStatus
	// ClientCertificates returns those that clients have presented to this node; nil: there are none.
	ClientCertificates func() []*pb.ClientCertificate
	// Outages returns the outages that transitions of a group ended, by number, and the others;
	// nil: none are known.
	Outages func(g *pb.Group, history []*pb.Transition, level pb.ReadLevel) (map[uint64]*pb.Outage, []*pb.Outage)
	// ServerEvents returns what this node remembers of a group's servers; nil: nothing.
	ServerEvents func(group string) []*pb.ServerEvent
	// FormerAppGates returns the last reports of the gates that AppGates no longer has; nil: none.
	FormerAppGates func() []*pb.AppGateStatus
	// Headline judges a complete status; nil: a status has no headline.
	Headline func(*pb.StatusResponse) *pb.Headline
	// Suspended reports whether this node takes no part in Raft; nil: never.
	Suspended func() bool
	// SilenceCause is the last known cause, with its remedy, of a member not answering; empty or
	// nil: none is known.
	SilenceCause func(nodeID string) string
	// OtherProfiles names the nodes that have other timeouts than this one, for its own Status;
	// nil: none.
	OtherProfiles func() []problem.Problem
	// HasGate says whether a node has a gate, which counts the requests that its instance fails;
	// nil: none has.
	HasGate func(nodeID string) bool
	// Gates returns a new list of the gates that this node knows; nil: none.
	Gates func() []Gate
	// ClientIdle is told to writers; 0: DefaultClientIdle. The leader forgets
	// them accordingly.
	ClientIdle time.Duration
	Logger     *slog.Logger
}

func (c *Config) complete() error {
	for name, missing := range map[string]bool{
		"NodeID": c.NodeID == "", "State": c.State == nil, "Proposer": c.Proposer == nil, "Reader": c.Reader == nil,
		"Raft": c.Raft == nil, "Log": c.Log == nil, "Peers": c.Peers == nil, "Groups": c.Groups == nil,
		"Membership": c.Membership == nil, "Snapshots": c.Snapshots == nil, "Greeter": c.Greeter == nil,
		"Holders": c.Holders == nil, "Policy": c.Policy == nil, "Clock": c.Clock == nil,
	} {
		if missing {
			return fmt.Errorf("api: Config.%s is required", name)
		}
	}
	if c.Profile.Renew <= 0 {
		return errors.New("api: Config.Profile has no renew interval")
	}
	if c.ClientIdle < 0 {
		return fmt.Errorf("api: ClientIdle %v must not be negative", c.ClientIdle)
	}
	c.ClientIdle = cmp.Or(c.ClientIdle, DefaultClientIdle)
	if c.Address == nil {
		c.Address = func(id raft.ServerID) string { return string(id) }
	}
	if c.HasGate == nil {
		c.HasGate = func(string) bool { return false }
	}
	if c.Problems == nil {
		c.Problems = func() []problem.Problem { return nil }
	}
	c.completeDiagnostics()
	if c.OtherProfiles == nil {
		c.OtherProfiles = func() []problem.Problem { return nil }
	}
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	return nil
}

// Services are the gRPC services of one node.
type Services struct {
	cfg     Config
	started time.Time
	health  *health.Server
	// healthMu guards healthTold: what health was told last, by name.
	healthMu   sync.Mutex
	healthTold map[string]bool
	// healthWatches are the streams that watch health; healthWatched has room for one
	// token: there is a new one.
	healthWatches atomic.Int32
	healthWatched chan struct{}
	// hashing has room for the one Status that computes a state hash.
	hashing chan struct{}
	hubs    *hubs
	beats   beats
	// receiving are goroutines that read streams, or write them: each ends soon after its stream.
	receiving sync.WaitGroup
}

// New does no I/O.
func New(cfg Config) (*Services, error) {
	if err := cfg.complete(); err != nil {
		return nil, err
	}
	s := &Services{cfg: cfg, health: health.NewServer(), started: time.Now(), hashing: make(chan struct{}, 1)}
	s.healthTold = make(map[string]bool)
	s.healthWatched = make(chan struct{}, 1)
	s.beats = beats{fresh: cfg.Profile.Renew / 2, kept: make(map[beatName]beat)}
	s.hubs = &hubs{state: cfg.State, encode: s.encodeEvent, keep: keptNotices, keepBytes: keptBytes}
	return s, nil
}

// Register adds the services to a server.
func (s *Services) Register(r grpc.ServiceRegistrar) {
	pb.RegisterGroupServiceServer(r, &groupServer{s: s})
	pb.RegisterSessionServiceServer(r, &sessionServer{s: s})
	pb.RegisterModelServiceServer(r, &modelServer{s: s})
	pb.RegisterClusterServiceServer(r, &clusterServer{s: s})
	pb.RegisterFeatureServiceServer(r, &featureServer{s: s})
	pb.RegisterAuthServiceServer(r, &authServer{s: s})
	peerpb.RegisterPeerServiceServer(r, &peerServer{s: s})
	healthpb.RegisterHealthServer(r, &healthServer{Server: s.health, s: s})
}

// Wait waits for what the calls have left behind. It comes after the server has stopped.
func (s *Services) Wait() { s.receiving.Wait() }

// Peer is the service between nodes, for questions that a node asks itself.
func (s *Services) Peer() peerpb.PeerServiceServer { return &peerServer{s: s} }

// inTouch is ErrNoLeader when this node does not hear of what is committed: a
// watch that stood still without a word would be believed.
func (s *Services) inTouch() error {
	if s.cfg.InTouch == nil || s.cfg.InTouch() {
		return nil
	}
	return &hastate.NotLeaderError{}
}

// read makes the local state fit for an answer at the level that was asked for. It
// comes before the state is read: local is the freshness of what is read then, nil
// if the level is not LOCAL.
func (s *Services) read(ctx context.Context, level pb.ReadLevel) (local *freshness, err error) {
	isLocal, err := wantsLocal(level)
	switch {
	case err != nil:
		return nil, err
	case isLocal:
		f := s.freshness()
		return &f, nil
	}
	return nil, s.cfg.Reader.Read(ctx)
}

// propose applies a command and turns a refusal into an error.
func (s *Services) propose(ctx context.Context, cmd *pb.Command, group string, epoch uint64) (*pb.Result, error) {
	res, err := s.cfg.Proposer.Propose(ctx, cmd)
	if err != nil {
		return res, err
	}
	return res, hastate.FromResult(res, group, epoch)
}

// proposeAndWait is propose for callers that then read the local state. That the
// write was done is certain before the wait: if it fails, so is only the reply.
func (s *Services) proposeAndWait(ctx context.Context, cmd *pb.Command, group string) (*pb.Result, error) {
	res, err := s.propose(ctx, cmd, group, 0)
	if err != nil {
		return nil, err
	}
	if err := s.cfg.State.WaitApplied(ctx, res.GetIndex()); err != nil {
		return nil, &hastate.OutcomeUnknownError{
			Reason: "the change was committed, but this node timed out waiting to apply it",
		}
	}
	return res, nil
}

// leader tells who leads as far as this node knows.
func (s *Services) leader() (id raft.ServerID, local bool) {
	if s.cfg.Raft.State() == raft.Leader {
		return raft.ServerID(s.cfg.NodeID), true
	}
	_, id = s.cfg.Raft.LeaderWithID()
	return id, false
}

// leaderElsewhere is the address of the leader, empty if this node leads or knows none.
func (s *Services) leaderElsewhere() string {
	id, local := s.leader()
	if local || id == "" || string(id) == s.cfg.NodeID {
		return ""
	}
	return s.cfg.Address(id)
}

func (s *Services) notLeader() error {
	id, _ := s.leader()
	if id == "" {
		return &hastate.NotLeaderError{}
	}
	return &hastate.NotLeaderError{LeaderID: string(id), LeaderAddress: s.cfg.Address(id)}
}

// atLeader answers a call on the leader: by here if this node leads, otherwise
// by there over the connection to the leader. A refusal for want of a leader is
// tried again until ctx ends: nothing was done then.
func atLeader[R any](
	ctx context.Context,
	s *Services,
	here func(context.Context) (R, error),
	there func(context.Context, *grpc.ClientConn) (R, error),
) (R, error) {
	var zero R
	backoff := retry.Backoff{First: retryMin, Max: retryMax, Jitter: true}
	for {
		res, err := onceAtLeader(ctx, s, here, there)
		if err == nil || !isNotLeader(err) || rpc.Forwarded(ctx) {
			return res, err
		}
		if backoff.Wait(ctx) != nil {
			return zero, err
		}
	}
}

func onceAtLeader[R any](
	ctx context.Context,
	s *Services,
	here func(context.Context) (R, error),
	there func(context.Context, *grpc.ClientConn) (R, error),
) (R, error) {
	var zero R
	id, local := s.leader()
	switch {
	case local:
		return here(ctx)
	case id == "" || string(id) == s.cfg.NodeID || rpc.Forwarded(ctx):
		return zero, s.notLeader()
	}
	conn, err := s.cfg.Peers.Conn(id)
	if err != nil {
		return zero, fmt.Errorf("reach the leader %s: %w: %w", id, err, s.notLeader())
	}
	res, err := there(rpc.MarkForwarded(ctx), conn)
	return res, fromLeader(id, err)
}

func isNotLeader(err error) bool {
	return errors.Is(err, hastate.ErrNotLeader) || errors.Is(err, hastate.ErrNoLeader)
}
