// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/api"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/backup/autobackup"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/cluster/discovery"
	"github.com/hastate/hastate/internal/cluster/member"
	"github.com/hastate/hastate/internal/cluster/recovery"
	"github.com/hastate/hastate/internal/consensus/diskguard"
	"github.com/hastate/hastate/internal/consensus/propose"
	"github.com/hastate/hastate/internal/consensus/raftnode"
	"github.com/hastate/hastate/internal/consensus/readindex"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/serverlog"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/traffic"
	"github.com/hastate/hastate/internal/gate/vip"
	"github.com/hastate/hastate/internal/observe/audit"
	"github.com/hastate/hastate/internal/observe/probe"
	"github.com/hastate/hastate/internal/observe/routecheck"
	"github.com/hastate/hastate/internal/observe/trend"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/coordinate"
	"github.com/hastate/hastate/internal/primary/failsafe"
	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/primary/impairment"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/reload"
	"github.com/hastate/hastate/internal/storage/datadir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/transport"
)

// Node is one running member of a cluster.
type Node struct {
	cfg Config
	log *slog.Logger
	// opened is when Open was done, on the clock of the configuration.
	opened    clock.Instant
	advertise string

	dir        *datadir.Dir
	consensus  *raftnode.Node
	discovery  *discovery.Discovery
	generation *recovery.Generation
	recovery   *recovery.Node
	checks     stateChecks
	// machine, raft and transport belong to dir and consensus.
	machine   *fsm.Machine
	raft      *raft.Raft
	transport *transport.Transport
	expiry    *fsm.Expiry
	// moved: a former process of this node may have left a primary on another host.
	moved bool

	batcher   *propose.Batcher
	diskGuard *diskguard.Guard
	proposer  *propose.Node
	reads     *readindex.Node
	members   *member.Membership
	promises  *failsafe.Promises
	locator   *failsafe.Locator
	holders   map[string]*holder.Holder
	// spares and restarters are the instances on spare GPUs, and those whose servers this node
	// starts, by group.
	spares     map[string]*localSpare
	restarters map[string]restarter
	// instances are the model servers beside this node, closed with it.
	instances []adapter.Instance
	tasks     *tasks.List
	services  *api.Services
	audit     *audit.Recorder
	backups   *autobackup.Scheduler
	drills    drillFaults

	// gateClient is nil unless the gate stores responses.
	gateClient *client.Client
	// serverClient is nil unless a server runs in this process.
	serverClient *client.Client
	// gate is nil if there is none; gates are those of the others.
	gate   *proxy.Gate
	gates  gates
	routes *routecheck.Checker

	traffic traffic.Meter

	// serverLogs are the histories of the local servers, by group.
	serverLogs map[string]*serverlog.Log
	// trend is empty unless this node is a voter.
	trend trend.Record

	lastModels lastModels
	weights    serverWeights
	// resumeSupport holds a *pb.ResumeSupport by group.
	resumeSupport sync.Map
	// exposure knows where the model servers listen.
	exposure exposure

	impairment *impairment.Monitor
	ranks      rankServer
	// reportLastRequests is nil without a gate.
	reportLastRequests func()

	// virtualAddress is nil without a gate.
	virtualAddress *vip.Address

	stopGate     func() error
	reloadWanted chan struct{}
	kept         keptRoles

	listener     net.Listener
	httpListener net.Listener
	gateListener net.Listener
	apiListener  net.Listener
	grpcServer   *rpc.Server
	removedHosts removedHosts
	// missed is the cache of missedChanges.
	missed     atomic.Pointer[missedChanges]
	httpServer *probe.Server

	// coordinator is nil unless this node leads. nominations is the one counter of all
	// coordinators.
	coordinator atomic.Pointer[coordinate.Coordinator]
	nominations atomic.Uint32

	// storageErr is the first storage error that cannot be retried.
	storageErr atomic.Pointer[error]
	// running is set once Run has been called.
	running atomic.Bool
	// halt carries the first error after which nothing may go on.
	halt   chan error
	closed sync.Once
	// closeErr is the result of the first Close.
	closeErr error
}

// Open takes the data folder, binds the ports and starts Raft. The node serves
// once Run is called; Close gives everything back.
func Open(cfg Config) (*Node, error) {
	cfg = cfg.withDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	n := &Node{
		cfg:     cfg,
		log:     cfg.Logger,
		holders: map[string]*holder.Holder{},
		halt:    make(chan error, 1),
		tasks:   tasks.New(cfg.Logger),
	}
	n.reloadWanted = make(chan struct{}, 1)
	for _, step := range []func() error{
		n.finishRepair, n.openData, n.openGeneration, n.openGuard, n.bind, n.refuseOlderMembers,
		n.openRaft, n.openFailsafe, n.openServices, n.openProbes, n.addTasks,
	} {
		if err := step(); err != nil {
			return nil, errors.Join(n.withRemedy(err), n.Close())
		}
	}
	n.opened = n.cfg.Clock.Now()
	return n, nil
}

// withRemedy adds the fix to an error in the data directory that the host has caused.
func (n *Node) withRemedy(err error) error {
	// A port that cannot be bound, or an unreadable file of an instance, has the same error codes.
	if remedy := fsutil.Remedy(err); remedy != "" && strings.Contains(err.Error(), filepath.Clean(n.cfg.DataDir)) {
		return fmt.Errorf("%w: this is not corruption, keep the data: %s", err, remedy)
	}
	return err
}

// fail stops the node: something is broken that must not be retried.
func (n *Node) fail(err error) {
	select {
	case n.halt <- n.withRemedy(err):
	default:
	}
}

// bind takes the ports, so that a port in use is an error of Open.
func (n *Node) bind() error {
	var err error
	n.listener, err = n.cfg.Bind("grpc", n.cfg.Listen)
	if err != nil {
		return fmt.Errorf(
			"bind the gRPC port: %w: choose another listen address, or stop the process that uses the port",
			err,
		)
	}
	n.advertise = n.cfg.Advertise
	if n.advertise == "" {
		n.advertise = n.listener.Addr().String()
	}
	if n.cfg.HTTPListen != "" {
		n.httpListener, err = n.cfg.Bind("http", n.cfg.HTTPListen)
		if err != nil {
			return fmt.Errorf(
				"bind the HTTP port: %w: choose another http listen address, or stop the process that uses the port",
				err,
			)
		}
	}
	if n.cfg.APIListen != "" {
		n.apiListener, err = n.cfg.Bind("api", n.cfg.APIListen)
		if err != nil {
			return fmt.Errorf(
				"bind the API port: %w: choose another api listen address, or stop the process that uses the port",
				err,
			)
		}
	}
	if n.cfg.Gate.Listen != "" {
		n.gateListener, err = n.cfg.Bind("gate", n.cfg.Gate.Listen)
		if err != nil {
			return fmt.Errorf("bind the port of the gate: %w: "+
				"choose another gate listen address, or stop the process that uses the port",
				err)
		}
	}
	return nil
}

// Address is the gRPC address as bound.
func (n *Node) Address() string { return n.listener.Addr().String() }

// HTTPAddress is the HTTP address as bound, empty if there is none.
func (n *Node) HTTPAddress() string {
	if n.httpListener == nil {
		return ""
	}
	return n.httpListener.Addr().String()
}

// NodeID is the configured id.
func (n *Node) NodeID() string { return n.cfg.NodeID }

// Machine is the replicated state, for local reads.
func (n *Node) Machine() *fsm.Machine { return n.machine }

// Raft is the consensus engine, for tests and metrics.
func (n *Node) Raft() *raft.Raft { return n.raft }

// FirstLogIndex is the oldest log entry that is kept, 0 if there is none.
func (n *Node) FirstLogIndex() (uint64, error) { return n.dir.Log.FirstIndex() }

// Holder is the lease holder of a group's instance beside this node.
func (n *Node) Holder(group string) (*holder.Holder, bool) {
	h, ok := n.holders[group]
	return h, ok
}

// Wanted is the model that the instance of a group beside this node should have, as far as is known
// here; nil: any will do.
func (n *Node) Wanted(group string) *pb.ModelRef {
	r, _ := n.machine.Rollout(group)
	g, _ := n.machine.Group(group)
	return rollout.Wanted(g, r, n.cfg.NodeID, "")
}

// Leader is the address and the id of the leader, empty if none is known.
func (n *Node) Leader() (address, id string) { return n.discovery.Leader() }

// Hello answers another node that looks for its cluster.
func (n *Node) Hello(ctx context.Context, req *peerpb.HelloRequest) (*peerpb.HelloResponse, error) {
	return n.discovery.Hello(ctx, req)
}

// Run serves until ctx ends, then leaves in an orderly way: primaryship and leadership are handed
// over first; ErrServerEnded may be the cause of ctx. It returns early with the cause if the node
// breaks; a *StalledError means that the process must exit without Close.
func (n *Node) Run(ctx context.Context) error {
	work, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cancel(nil)
	n.dir.Retry.Enable(work)
	n.kept.leases.Store(reload.LeasesFromContext(ctx))
	n.kept.counts.Store(reload.CountsFromContext(ctx))
	n.connectRank(ctx)
	n.running.Store(true)
	fatal := make(chan error, 1)
	wait := n.tasks.StartNode(work, func(err error) {
		select {
		case fatal <- err:
		default:
		}
		cancel(err)
	})
	var cause error
	select {
	case <-ctx.Done():
		n.leave(context.Cause(ctx))
		cause = n.awaitStorage(work)
	case cause = <-fatal:
	case cause = <-n.halt:
	}
	if _, ok := errors.AsType[*StalledError](cause); ok {
		n.fence(context.WithoutCancel(ctx))
		return cause // what hangs cannot be waited for
	}
	cancel(cause)
	n.grpcServer.Stop()
	wait()
	if cause == nil && len(fatal) > 0 { // during the handover
		return <-fatal
	}
	return cause
}

func (n *Node) serveGRPC(context.Context) error {
	if err := n.grpcServer.Serve(n.listener); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
		return err
	}
	return nil
}

func (n *Node) serveHTTP(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { _ = n.httpServer.Close() })
	defer stop()
	err := n.httpServer.Serve(rpc.LimitConnections(n.httpListener, probe.MaxConnections, "HTTP", n.log))
	if err != nil && !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// Leading reports whether this node leads and has applied its barrier.
func (n *Node) Leading() bool {
	term, _ := n.consensus.Barrier()
	return n.raft.State() == raft.Leader && term == n.raft.CurrentTerm()
}

// Abort ends Run at once with a cause, without handing anything over.
func (n *Node) Abort(cause error) { n.fail(cause) }

// TransferLeadership hands Raft leadership to another voter. Leader only.
func (n *Node) TransferLeadership(ctx context.Context, to string) error {
	_, err := n.members.Transfer(ctx, to)
	return err
}
