// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/storage/datadir"
	"github.com/hastate/hastate/internal/storage/logstore"
	"github.com/hastate/hastate/transport"
)

// SnapshotPolicy is node.SnapshotPolicy, without zero fields.
type SnapshotPolicy struct {
	Interval  time.Duration
	Threshold uint64
	Trailing  uint64
	LogBytes  int64
}

// Config is what Raft runs on.
type Config struct {
	NodeID   string
	Dir      *datadir.Dir
	Profile  election.Profile
	Snapshot SnapshotPolicy
	// Transport has the dial options and the fault hook; Open sets the other options.
	Transport transport.Options
	// Suspended reports that this node must neither lead nor stand for election.
	Suspended func() bool
	// StorageFailure, if set, returns the error after which the data directory takes no more
	// writes, or nil. From then on, Raft neither sends, receives nor stores anything.
	StorageFailure func() error
	// BeforeLeading, if set, runs in each term after the barrier is applied and before Barrier
	// reports it.
	BeforeLeading func(context.Context) error
	// Stalled makes the error with which Watchdog ends.
	Stalled func(what string, d time.Duration) error
	// IgnoreStalls disables Watchdog and makes Serving always true, for tests.
	IgnoreStalls bool
	// Halted delivers the errors given to Dir's Halt. Open reads it only if Raft panics.
	Halted <-chan error
	Clock  clock.Clock
	Logger *slog.Logger
}

// Node is a running Raft and its transport.
type Node struct {
	Raft      *raft.Raft
	Transport *transport.Transport

	cfg     Config
	log     *slog.Logger
	logs    *logstore.Store
	machine *fsm.Machine
	applier *applier
	// raftReady is closed when Raft is set.
	raftReady chan struct{}
	preVotes  preVotes
	// refusedEntry is the index of an entry that a peer does not take, or 0. Once the log no longer
	// has that entry, Raft sends a snapshot.
	refusedEntry atomic.Uint64
	// unmeasured is the size of the entries received since roomForAppend measured the disk.
	unmeasured atomic.Int64
	// notify is what raft says of leadership; see WatchLeadership.
	notify     chan bool
	leadership leadership
	// slow is for people: see reportSlow. now belongs to the watchdog.
	slow struct {
		now   bool
		count atomic.Uint64
	}
	standstills standstills
	storageDown atomic.Bool
	// followerOnly: see FollowerOnly.
	followerOnly atomic.Bool
	// storedConfiguration is the highest index at which a configuration was ever in the log.
	storedConfiguration atomic.Uint64
	quorumLoss          quorumLoss
	// started is when Open was called.
	started clock.Instant
}

// Open starts Raft. It receives no requests until the caller registers Transport with a gRPC
// server.
func Open(cfg Config) (_ *Node, err error) {
	if cfg.StorageFailure == nil {
		cfg.StorageFailure = func() error { return nil }
	}
	n := &Node{
		cfg:        cfg,
		log:        cfg.Logger,
		logs:       cfg.Dir.Log,
		machine:    cfg.Dir.State,
		started:    cfg.Clock.Now(),
		notify:     make(chan bool, 8),
		raftReady:  make(chan struct{}),
		leadership: leadership{wake: make(chan struct{}, 1)},
	}
	o := cfg.Transport
	id := cfg.Dir.Identity
	o.OnClusterID = id.Pin
	o.ClusterID = id.ClusterID
	o.Resolve = id.Resolve
	o.ID = raft.ServerID(cfg.NodeID)
	o.Heartbeat = cfg.Profile.Heartbeat
	o.Quiet = cfg.Profile.Quiet
	o.Election = cfg.Profile.Heartbeat
	o.Serving = n.participates
	o.BeforePreVote = n.beforePreVote
	o.Room = n.roomForAppend
	o.Logger = n.log
	o.Clock = cfg.Clock
	o.Refuse = cfg.StorageFailure
	n.Transport, err = transport.New(o)
	if err != nil {
		return nil, err
	}
	n.applier = &applier{
		Machine:   n.machine,
		snapshots: cfg.Dir.Snapshots,
		clock:     cfg.Clock,
		committed: n.Transport.Committed,
		id:        o.ID,
	}
	if err = n.startRaft(); err != nil {
		return nil, errors.Join(fmt.Errorf("start raft: %w", err), n.Transport.Close())
	}
	n.Transport.Bind(n.Raft)
	return n, nil
}

// Close shuts down Raft, then the transport.
func (n *Node) Close() error { return errors.Join(n.Raft.Shutdown().Error(), n.Transport.Close()) }

// Serving says whether this node may still send heartbeats and ask for votes. It
// is false as soon as a log write has hung for a heartbeat timeout: the others
// elect a new leader while this one is stuck (G9).
func (n *Node) Serving() bool {
	if n.cfg.IgnoreStalls {
		return true
	}
	return n.cfg.StorageFailure() == nil &&
		n.logs.Stalled() < n.cfg.Profile.Heartbeat &&
		n.applier.stalled() < n.cfg.Profile.Stall
}

// participates reports whether this node may lead or stand for election.
func (n *Node) participates() bool { return !n.cfg.Suspended() && !n.FollowerOnly() && n.Serving() }

// raftConfig derives raft's configuration from the profile.
func (n *Node) raftConfig() *raft.Config {
	p := n.cfg.Profile
	c := raft.DefaultConfig()
	c.LocalID = raft.ServerID(n.cfg.NodeID)
	c.HeartbeatTimeout = p.Heartbeat
	c.ElectionTimeout = p.Heartbeat
	c.LeaderLeaseTimeout = p.LeaderLease
	c.CommitTimeout = p.Commit
	c.MaxAppendEntries = maxAppendEntries
	c.SnapshotInterval = n.cfg.Snapshot.Interval
	c.SnapshotThreshold = n.cfg.Snapshot.Threshold
	c.TrailingLogs = n.cfg.Snapshot.Trailing
	c.NotifyCh = n.notify
	c.NoSnapshotRestoreOnStart = true // the state file is never behind a snapshot: see fsm and snapshot
	c.NoLegacyTelemetry = true
	c.Logger = newRaftLogger(n.log)
	return c
}

// maxAppendEntries bounds one AppendEntries. Raft counts entries alone, and has read all of them
// before the transport makes messages of a bounded size: the largest ones take 64 MiB for each
// follower that catches up.
const maxAppendEntries = 64 << 20 / hastate.MaxEntryBytes
