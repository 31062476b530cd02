// SPDX-License-Identifier: Apache-2.0

package node

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/reflection"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/internal/api"
	"github.com/hastate/hastate/internal/clock"
	"github.com/hastate/hastate/internal/holder"
	"github.com/hastate/hastate/internal/logstore"
	"github.com/hastate/hastate/internal/member"
	"github.com/hastate/hastate/internal/propose"
	"github.com/hastate/hastate/internal/readindex"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/snapshot"
	"github.com/hastate/hastate/transport"
)

// stateFile is the name of the state file in a data folder.
const stateFile = "state.db"

// openData takes the data folder: lock, identity, log, state, snapshots.
func (n *Node) openData() error {
	var err error
	dir := n.cfg.DataDir
	if n.lock, err = lockDir(dir); err != nil {
		return err
	}
	if n.identity, err = openIdentity(dir, n.cfg.NodeID); err != nil {
		return err
	}
	for _, left := range []string{uploadFile, survivorFile} {
		if err := os.Remove(filepath.Join(dir, left)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove temporary files of a restore or backup: %w", err)
		}
	}
	if err := n.openLog(); err != nil {
		return err
	}
	if n.found, err = endOf(n.logs); err != nil {
		return err
	}
	if n.machine, err = fsm.Open(fsm.Options{
		Path: filepath.Join(dir, stateFile), Clock: n.cfg.Clock, Logger: n.log, Halt: n.fail,
	}); err != nil {
		return err
	}
	n.expiry = fsm.NewExpiry(n.machine, n.cfg.Clock)
	if n.snapshots, err = snapshot.Open(snapshot.Options{
		Dir: filepath.Join(dir, "snapshots"), Source: snapshot.SourceFunc(n.beginStream), Logger: n.log, Version: n.cfg.Version,
		Room: n.room, CheckState: fsm.CheckFormat, OnReceived: n.logs.ForgetDivergent,
		OnInstalled: func(index, term, stateIndex uint64) {
			n.logs.SnapshotInstalled(stateIndex)
			n.logs.Base(index, term)
		},
	}); err != nil {
		return err
	}
	if err := n.finishRestore(); err != nil {
		return err
	}
	if err := n.checkData(); err != nil {
		return err
	}
	if err := n.noteState(); err != nil {
		// On a full disk, say: the log can still be compacted.
		n.log.Warn("startup will be slower: cannot register the state as a snapshot", "error", err)
	}
	return nil
}

// noteState takes a snapshot of the state as it was found: it costs one small file. Raft reads
// and applies again all entries behind the newest one, which can be half a gigabyte.
func (n *Node) noteState() error {
	index, term := n.machine.Applied()
	kept, err := n.snapshots.List()
	if err != nil || len(kept) > 0 && kept[0].Index >= index {
		return err
	}
	var entry raft.Log
	if err := n.logs.GetLog(index, &entry); errors.Is(err, raft.ErrLogNotFound) {
		return nil
	} else if err != nil {
		return fmt.Errorf("read log entry %d: %w", index, err)
	}
	if entry.Term != term {
		// A received state goes further than the log that was kept: that may have entries there
		// which were never committed.
		return nil
	}
	configuration, at := n.machine.Configuration()
	if len(configuration.Servers) == 0 {
		return nil // It is in the log alone.
	}
	sink, err := n.snapshots.Create(raft.SnapshotVersionMax, index, entry.Term, configuration, at, nil)
	if err != nil {
		return err
	}
	live, isLive := sink.(interface{ Live(index uint64) error })
	if !isLive {
		return errors.Join(errors.New("the snapshot store does not support live snapshots"), sink.Cancel())
	}
	if err := live.Live(index); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

// openLog opens the log that the folder has, or makes one of the kind that is wanted.
func (n *Node) openLog() error {
	dir, wanted := n.cfg.DataDir, n.cfg.LogStore
	kind, err := logstore.Find(dir)
	switch {
	case err != nil:
		return err
	case kind == "":
		// The log is made before the state. To make another one here would be in the
		// way of the old one when it is put back.
		if _, err := os.Stat(filepath.Join(dir, stateFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		} else if err == nil {
			return fmt.Errorf("%w: data directory %s: there is a state file %s, but neither %s nor %s: the log is missing, including this node's votes: %s",
				hastate.ErrPrecondition, dir, stateFile, filepath.Base(logstore.PathIn(dir, logstore.Bolt)), filepath.Base(logstore.PathIn(dir, logstore.Segments)), adviceLost)
		}
		kind = cmp.Or(wanted, DefaultLogStore)
	case wanted != "" && wanted != kind:
		return fmt.Errorf("%w: data directory %s has a log store of kind %q, but the configuration says %q: run hanode migrate-log --data-dir %s --to %s first, or leave the log store unset", hastate.ErrPrecondition, dir, kind, wanted, dir, wanted)
	}
	n.logs, err = logstore.Open(logstore.Options{
		Path: logstore.PathIn(dir, kind), Kind: kind, Clock: n.cfg.Clock, Logger: n.log, Fault: n.cfg.Faults.Log, Halt: n.fail,
	})
	return err
}

// openRaft starts Raft over the transport. Nothing is served yet.
func (n *Node) openRaft() error {
	var err error
	p := n.cfg.Profile
	if n.transport, err = transport.New(transport.Options{
		ID: raft.ServerID(n.cfg.NodeID), Resolve: n.resolve, Dial: n.cfg.dialOptions(), AllowPlaintext: n.cfg.AllowPlaintext,
		Heartbeat: p.Heartbeat, Quiet: p.Quiet, Election: p.Heartbeat, ClusterID: n.identity.ClusterID, OnClusterID: n.identity.Pin,
		Serving: n.participates, BeforePreVote: n.beforePreVote, Fault: n.cfg.Faults.Network, Logger: n.log, Clock: n.cfg.Clock,
	}); err != nil {
		return err
	}
	n.applier = &applier{Machine: n.machine, snapshots: n.snapshots, clock: n.cfg.Clock, committed: n.transport.Committed}
	if n.hadState, err = raft.HasExistingState(n.logs, n.logs, n.snapshots); err != nil {
		return fmt.Errorf("check for existing state: %w", err)
	}
	if n.hadState || n.identity.Admitted() {
		n.admission.admit()
	}
	if err = n.startRaft(); err != nil {
		return fmt.Errorf("start raft: %w", err)
	}
	applied, _ := n.machine.Applied()
	n.foundIndex = max(applied, n.raft.LastIndex())
	n.transport.Bind(n.raft)
	return nil
}

// raftConfig derives raft's configuration from the profile.
func (n *Node) raftConfig() *raft.Config {
	p, c := n.cfg.Profile, raft.DefaultConfig()
	c.LocalID = raft.ServerID(n.cfg.NodeID)
	c.HeartbeatTimeout, c.ElectionTimeout, c.LeaderLeaseTimeout = p.Heartbeat, p.Heartbeat, p.LeaderLease
	c.CommitTimeout = p.Commit
	c.MaxAppendEntries = maxAppendEntries
	c.SnapshotInterval, c.SnapshotThreshold, c.TrailingLogs = n.cfg.Snapshot.Interval, n.cfg.Snapshot.Threshold, n.cfg.Snapshot.Trailing
	c.NotifyCh = n.notify
	c.NoSnapshotRestoreOnStart = true // the state file is never behind a snapshot: see fsm and snapshot
	c.NoLegacyTelemetry = true
	c.Logger = newRaftLogger(n.log)
	return c
}

// maxStreams bounds the calls under way on one client connection.
const maxStreams = 4096

// streamWorkers are the goroutines that gRPC keeps for calls; further calls get their own, whose stack has to grow each time.
// A stream keeps one for as long as it lasts.
const streamWorkers = 128

// maxAppendEntries bounds one AppendEntries. Raft counts entries alone, and has read all of them before the transport makes messages of a
// bounded size: the largest ones take 64 MiB for each follower that catches up.
const maxAppendEntries = 64 << 20 / hastate.MaxEntryBytes

// openServices assembles what is above Raft, and the servers of both ports.
func (n *Node) openServices() error {
	n.peers = &peers{n}
	if err := n.openProposals(); err != nil {
		return err
	}
	if err := n.openGate(); err != nil {
		return err
	}
	if err := n.openHolders(); err != nil {
		return err
	}
	var err error
	if n.services, err = api.New(api.Config{
		NodeID: n.cfg.NodeID, Version: n.cfg.Version, Profile: n.cfg.Profile, State: state{n.machine}, Proposer: n.proposer,
		Reader: n.reads, Raft: n.raft, Log: n.logs, Peers: n.transport, Groups: groups{n}, Membership: membership{n.members, n},
		Snapshots: archives{n}, DataConnections: &n.dataConnections, Greeter: n, Holders: holders{n}, Clock: n.cfg.Clock, Address: n.addressOf,
		InTouch: n.inTouch, Current: n.shownNew, Problems: n.Problems, OtherProfiles: n.otherProfiles,
		CheckRoutes: n.checkRoutes, Ineligible: n.unusableStandby, SilenceCause: n.silenceCause, Suspended: func() bool { return n.suspension() != "" },
		HasGate: n.hasGate, ClientIdle: fsm.ClientIdle, Logger: n.log,
	}); err != nil {
		return err
	}
	opts := append(transport.ServerOptions(), api.ServerOption(),
		grpc.MaxConcurrentStreams(maxStreams), grpc.WaitForHandlers(true), grpc.NumStreamWorkers(streamWorkers),
		grpc.ChainUnaryInterceptor(n.admitUnary, n.transport.UnaryServerInterceptor(), n.services.UnaryInterceptor()),
		grpc.ChainStreamInterceptor(n.admitStream, n.transport.StreamServerInterceptor(), n.services.StreamInterceptor()))
	creds := n.cfg.ServerTLS
	if creds == nil {
		creds = insecure.NewCredentials()
	}
	n.grpcServer = grpc.NewServer(append(opts, grpc.Creds(n.dataConnections.Credentials(creds)))...)
	n.transport.Register(n.grpcServer)
	n.services.Register(n.grpcServer)
	reflection.Register(n.grpcServer)
	n.metrics = newMetrics(n)
	n.httpServer = newHTTPServer(n.handler())
	return nil
}

func (n *Node) openProposals() error {
	var err error
	n.batcher, err = propose.NewBatcher(propose.BatcherConfig{
		Raft: entries{n.raft, n.cfg.Faults.Entry}, Check: fsm.CheckCommand, Wall: n.cfg.Faults.Wall, Leader: n.leaderHint, Logger: n.log,
		// Who does not lead refuses all that waits, whatever its disk does.
		Congested: func() bool { return n.machine.Behind() && n.raft.State() == raft.Leader },
	})
	if err != nil {
		return err
	}
	if n.proposer, err = propose.New(propose.NodeConfig{
		ID: raft.ServerID(n.cfg.NodeID), Raft: n.raft, Peers: n.transport, Local: n.batcher, Address: n.addressOf, Logger: n.log,
	}); err != nil {
		return err
	}
	leader, err := readindex.NewLeader(readindex.LeaderConfig{
		Raft: n.raft, Evidence: n.transport, Log: n.logs, Barrier: n.barrier, Clock: n.cfg.Clock, Hint: n.leaderHint,
	})
	if err != nil {
		return err
	}
	if n.reads, err = readindex.New(readindex.NodeConfig{Raft: n.raft, Peers: n.transport, Leader: leader, State: n.machine, Address: n.addressOf}); err != nil {
		return err
	}
	n.members, err = member.New(member.Config{
		ID: raft.ServerID(n.cfg.NodeID), Version: n.cfg.Version, Raft: handover{n.raft, n.transport, 4 * n.cfg.Profile.Heartbeat}, State: n.machine, Proposer: n.proposer,
		Reach: n.transport, Barrier: n.barrier, Seen: n.seen, Greet: n.helloTo, CanLead: n.canLead, Address: n.addressOf, Clock: n.cfg.Clock,
		LeaseLeft: func(g *pb.Group) time.Duration { return n.services.LeaseLeft(g) }, // they are made after this
		Heartbeat: n.cfg.Profile.Heartbeat, Logger: n.log,
	})
	return err
}

// applier is the state machine as raft has it: one whose running call shows, for
// the watchdog, and that keeps no file of a snapshot that it has taken over.
type applier struct {
	*fsm.Machine
	snapshots *snapshot.Store
	clock     clock.Clock
	// since is when the running ApplyBatch began, 0 if none runs.
	since atomic.Int64
	// committed lets the followers know of a commit.
	committed func(index uint64, haste transport.Haste)
}

// ApplyBatch applies log entries.
func (m *applier) ApplyBatch(logs []*raft.Log) []any {
	m.since.Store(int64(m.clock.Now()))
	defer m.since.Store(0)
	changed, revision := m.Changed(), m.Revision()
	results := m.Machine.ApplyBatch(logs)
	last := logs[len(logs)-1]
	haste := transport.Soon
	select {
	case <-changed:
		// A group, an instance or a member: a node that is to take over, or clients that look
		// for the primary, wait for it elsewhere.
		haste = transport.AtOnce
	default:
	}
	if m.Revision() == revision && last.Type == raft.LogCommand { // leases were renewed, at most
		haste = transport.InPassing
	}
	m.committed(last.Index, haste)
	return results
}

// stalled is how long the running ApplyBatch has taken, 0 if none runs.
func (m *applier) stalled() time.Duration {
	since := clock.Instant(m.since.Load())
	if since == 0 {
		return 0 // without reading the clock, which is a system call
	}
	return m.clock.Now().Sub(since)
}

// Restore takes over a snapshot.
func (m *applier) Restore(rc io.ReadCloser) error {
	if err := m.Machine.Restore(rc); err != nil {
		return err
	}
	return m.snapshots.Restored(m.Flushed())
}

// openHolders attaches the model servers.
func (n *Node) openHolders() error {
	if err := n.openPlace(); err != nil {
		return err
	}
	for _, in := range n.cfg.Instances {
		if n.gate != nil {
			in.Attach.Served = func() (uint64, bool) { return n.gate.Pulse(in.Group) }
		}
		attached, err := in.Open(in.Attach)
		if err != nil {
			return fmt.Errorf("attach the instance of group %s: %w", in.Group, err)
		}
		if in.Attach.Kind != instance.KindGRPC {
			attached = &registered{Instance: attached, find: n.machine.Model, started: in.Version}
		}
		n.instances = append(n.instances, attached)
		h, err := holder.New(holder.Config{
			NodeID: n.cfg.NodeID, Group: in.Group, Instance: attached, Requests: n.requestsOf(in.Group), Address: in.Address, Tags: in.Tags,
			Profile: n.cfg.Profile, Clock: n.cfg.Clock, State: n.machine, Proposer: n.proposer, Logger: n.log, Moved: n.moved,
			Current: func() bool { ready, _ := n.Ready(); return ready },
			OnRole:  n.tellGate(in.Group), OnLease: in.tellOf(n.cfg.Faults.OnLease), Kill: in.Kill,
		})
		if err != nil {
			return err
		}
		n.holders[in.Group] = h
	}
	return nil
}

// tellOf is who is told of the lease: the instance's own, and a test.
func (in InstanceConfig) tellOf(test func(LeaseChange)) func(LeaseChange) {
	if in.OnLease == nil {
		return test
	}
	return func(c LeaseChange) {
		in.OnLease(c)
		if test != nil {
			test(c)
		}
	}
}

// barrier tells readindex which term's barrier has been applied.
func (n *Node) barrier() (uint64, bool) {
	term := n.leadership.barrier.Load()
	return term, term != 0
}

// leaderHint is for NotLeaderError.
func (n *Node) leaderHint() (id, address string) {
	address, id = n.Leader()
	return id, address
}

func (n *Node) addressOf(id raft.ServerID) string {
	if string(id) == n.cfg.NodeID {
		return n.advertise
	}
	address, err := n.resolve(id)
	if err != nil {
		return ""
	}
	return address
}

// Close releases what Open took, in the reverse order, and waits. It is called
// after Run has returned; a node that never ran is closed too.
func (n *Node) Close() error {
	n.closed.Do(func() {
		var errs []error
		if n.grpcServer != nil {
			n.grpcServer.Stop() // streams of peers never end by themselves
			n.services.Wait()
		}
		for _, l := range []interface{ Close() error }{n.listener, n.httpListener, n.gateListener} {
			if l != nil {
				_ = l.Close() // a served listener is closed already
			}
		}
		if n.raft != nil {
			errs = append(errs, n.raft.Shutdown().Error())
		}
		if n.transport != nil {
			errs = append(errs, n.transport.Close())
		}
		for _, in := range n.instances {
			errs = append(errs, in.Close())
		}
		// The state after raft, which applies to it; the log last.
		if n.machine != nil {
			errs = append(errs, n.machine.Close())
		}
		if n.logs != nil {
			errs = append(errs, n.logs.Close())
		}
		if n.lock != nil {
			errs = append(errs, n.lock.Close())
		}
		n.closeErr = errors.Join(errs...)
	})
	return n.closeErr
}
