// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"io"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/eligibility"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// State is the replicated state of this node. Records that it returns are not
// changed by either side.
type State interface {
	ClusterID() string
	FeatureLevel() uint32
	Revision() uint64
	// Applied is how far the log has been applied here.
	Applied() (index, term uint64)
	WaitApplied(ctx context.Context, index uint64) error
	Hash() (index uint64, hash [32]byte)
	// Changed is closed at the next change of a group, instance or member,
	// renewals included.
	Changed() <-chan struct{}

	Group(name string) (*pb.Group, bool)
	Groups() []*pb.Group
	// GroupsAt is Groups and the revision of the state that they were read from.
	GroupsAt() ([]*pb.Group, uint64)
	Instance(group, node string) (*pb.Instance, bool)
	Instances(group string) []*pb.Instance
	History(group string, limit int) []*pb.Transition
	Session(group, id string) (*pb.Session, bool, error)
	Sessions(q SessionQuery) (SessionPage, error)
	CountSessions(q SessionQuery) (fsm.SessionTally, error)
	SessionUsage(group string) *pb.SessionUsage
	// SessionGroups are the groups that have sessions, with or without a record of their own.
	SessionGroups() []string
	Model(name, version string) (*pb.ModelVersion, bool)
	ModelByAlias(name, alias string) (*pb.ModelVersion, bool)
	Models(name string) ([]*pb.ModelVersion, []*pb.ModelAlias)
	Rollout(group string) (*pb.Rollout, bool)
	Members() []*pb.Member

	// Subscribe delivers what changes after a revision; CompactedError if that
	// is no longer kept.
	Subscribe(after uint64) (Feed, error)
	// SubscribeGroups is Subscribe for the changes of groups and instances alone, which are
	// kept for longer.
	SubscribeGroups(after uint64) (Feed, error)
}

type (
	// Event is one change of the state.
	Event = fsm.Event
	// SessionQuery selects a page of sessions.
	SessionQuery = fsm.SessionQuery
	// SessionPage is the result of a SessionQuery.
	SessionPage = fsm.SessionPage
)

// Feed delivers whole revisions in order.
type Feed interface {
	// Next waits for changes. When ctx ends nothing is lost: the next call
	// continues. CompactedError if the reader fell too far behind.
	Next(ctx context.Context) ([]Event, error)
	// Reached is the revision up to which Next has returned all that it is to return.
	Reached() uint64
	Close()
}

// Machine is the State of a state machine.
type Machine struct{ *fsm.Machine }

// Subscribe implements State.
func (m Machine) Subscribe(after uint64) (Feed, error) { return asFeed(m.Machine.Subscribe(after)) }

// SubscribeGroups implements State.
func (m Machine) SubscribeGroups(after uint64) (Feed, error) {
	return asFeed(m.Machine.SubscribeGroups(after))
}

// asFeed keeps a nil pointer from becoming a non-nil Feed.
func asFeed(f *fsm.Feed, err error) (Feed, error) {
	if err != nil {
		return nil, err
	}
	return f, nil
}

// Proposer puts commands into the log; propose.Node does.
type Proposer interface {
	Propose(ctx context.Context, cmd *pb.Command) (*pb.Result, error)
	ProposeAsync(cmd *pb.Command, done func(*pb.Result, error))
	ServeForward(stream peerpb.PeerService_ForwardServer) error
}

// Reader makes reads linearizable; readindex.Node does.
type Reader interface {
	Read(ctx context.Context) error
	// ReadWithin is Read that gives up when no leader has confirmed it within patience.
	ReadWithin(ctx context.Context, patience time.Duration) error
	ServeReadIndex(ctx context.Context, req *peerpb.ReadIndexRequest) (*peerpb.ReadIndexResponse, error)
	// FreshAsOf is an instant of the node's clock such that the state, when it is
	// read after this call, has every write that was acknowledged before it; false
	// if nothing is known of the state yet. It does not wait.
	FreshAsOf() (clock.Instant, bool)
}

// Raft is the part of *raft.Raft that is needed here.
type Raft interface {
	State() raft.RaftState
	LeaderWithID() (raft.ServerAddress, raft.ServerID)
	CurrentTerm() uint64
	LastIndex() uint64
	CommitIndex() uint64
}

// Log is the part of the log store that is needed here.
type Log interface {
	GetLog(index uint64, log *raft.Log) error
	// StoredAt is not earlier than when this node first stored the entry.
	StoredAt(index uint64) clock.Instant
}

// Peers finds the connection to a node; transport.Transport does.
type Peers interface {
	Conn(id raft.ServerID) (*grpc.ClientConn, error)
}

// Groups changes primaries; the leader's coordinator does. It is asked only on
// the leader and answers NotLeaderError if that has changed.
type Groups interface {
	// Switchover moves a group in a planned way; to may be empty.
	Switchover(ctx context.Context, group, to, reason string) (*pb.Transition, error)
	// CancelSwitchover lets the primary go on that drains for one.
	CancelSwitchover(ctx context.Context, group string) error
	// Failover takes the group from its holder, whatever its health. The request names a group.
	Failover(ctx context.Context, req *pb.FailoverRequest) (*pb.Transition, error)
}

// Membership changes the cluster; member.Membership does. All but Members and FeatureLevels are
// asked only on the leader.
type Membership interface {
	// Members is what this node knows; on the leader it includes who can be
	// reached.
	Members() []*pb.Member
	Add(ctx context.Context, id, address string, replica bool) (*pb.Member, error)
	Remove(ctx context.Context, id string, force bool) error
	Promote(ctx context.Context, id string) error
	Demote(ctx context.Context, id string) error
	// Transfer returns the new leader; to may be empty.
	Transfer(ctx context.Context, to string) (string, error)
	Join(ctx context.Context, req *peerpb.JoinRequest) (*peerpb.JoinResponse, error)
	FeatureLevels() *pb.FeatureLevels
	OffSite() eligibility.OffSite
	ReplicaLag() []*pb.ReplicaLag
	DeadVoterWarnings() []string
	LevelWarnings() []string
	Upgrade(ctx context.Context, req *pb.UpgradeClusterRequest) (*pb.UpgradeClusterResponse, error)
}

// Snapshots saves and restores the whole state.
type Snapshots interface {
	Save(ctx context.Context, w io.Writer) error
	Restore(ctx context.Context, r io.Reader) (records uint64, err error)
}

// Greeter answers other nodes' Hello.
type Greeter interface {
	Hello(ctx context.Context, req *peerpb.HelloRequest) (*peerpb.HelloResponse, error)
}

// Holder is the side of one group's lease that is beside its instance.
type Holder interface {
	Canvass(ctx context.Context, req *peerpb.CanvassRequest) (*peerpb.CanvassResponse, error)
	Nominate(ctx context.Context, req *peerpb.NominateRequest) (*peerpb.NominateResponse, error)
	Granted(ctx context.Context, req *peerpb.GrantedRequest) (*peerpb.GrantedResponse, error)
	Fence(ctx context.Context, req *peerpb.FenceRequest) (*peerpb.FenceResponse, error)
	CancelDrain(ctx context.Context, req *peerpb.CancelDrainRequest) (*peerpb.CancelDrainResponse, error)
	// Holds reports whether the lease is valid now and the instance serves
	// under it.
	Holds() bool
}

// Holders are the holders of this node.
type Holders interface {
	For(group string) (Holder, bool)
	// Drains is how their instances drain, those that do, and which drains were taken back. The
	// caller may add to it.
	Drains() *peerpb.DrainsResponse
}
