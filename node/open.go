// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/api"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/backup"
	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/cluster/discovery"
	"github.com/hastate/hastate/internal/cluster/member"
	"github.com/hastate/hastate/internal/consensus/propose"
	"github.com/hastate/hastate/internal/consensus/raftnode"
	"github.com/hastate/hastate/internal/consensus/readindex"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/engine/serverlog"
	"github.com/hastate/hastate/internal/observe/audit"
	"github.com/hastate/hastate/internal/observe/headline"
	"github.com/hastate/hastate/internal/observe/probe"
	"github.com/hastate/hastate/internal/observe/routecheck"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/storage/datadir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/transport"
)

// openData takes the data directory: lock, identity, log, state, snapshots.
func (n *Node) openData() (err error) {
	n.dir, err = datadir.Open(datadir.Config{
		Path:     n.cfg.DataDir,
		NodeID:   n.cfg.NodeID,
		Version:  n.cfg.Version,
		LogStore: n.cfg.LogStore,
		LogFault: n.cfg.Faults.Log,
		Clock:    n.cfg.Clock,
		Logger:   n.log,
		Halt:     n.failStorage,
	})
	if err != nil {
		return err
	}
	n.machine = n.dir.State
	n.expiry = fsm.NewExpiry(n.dir.State, n.cfg.Clock)
	return nil
}

// openRaft starts Raft over the transport. Nothing is served yet.
func (n *Node) openRaft() (err error) {
	c := n.cfg
	n.discovery = discovery.New(discovery.Config{
		NodeID:          c.NodeID,
		Listen:          c.Listen,
		Advertise:       n.advertise,
		Version:         c.Version,
		Profile:         c.Profile.Name,
		Dir:             n.dir,
		Generation:      n.generation,
		BootstrapExpect: c.BootstrapExpect,
		Join:            c.Join,
		Replica:         c.Replica,
		Dial:            c.dialOptions(),
		AllowPlaintext:  c.AllowPlaintext,
		Ready:           n.Ready,
		Answers:         func(id raft.ServerID) bool { return n.members.Answers(id) },
		Restore:         n.restoreFunc(),
		RoleCertificate: auth.HasNodeRole(c.nodeCertificate()),
		MemberHello:     n.helloToMember,
		OnHello:         n.learnPeer,
		OnForget:        n.forgetPeer,
		Clock:           c.Clock,
		Logger:          n.log,
	})
	n.consensus, err = raftnode.Open(raftnode.Config{
		NodeID:   c.NodeID,
		Dir:      n.dir,
		Profile:  c.Profile,
		Snapshot: raftnode.SnapshotPolicy(c.Snapshot),
		Transport: transport.Options{
			Dial: slices.Concat(
				c.dialOptions(),
				n.generation.DialOptions(),
				n.drills.isolation.DialOptions(),
			),
			AllowPlaintext: c.AllowPlaintext,
			Fault:          c.Faults.Network,
			Guard:          n.checks.guard,
		},
		Stalled:        func(what string, d time.Duration) error { return &StalledError{What: what, For: d} },
		BeforeLeading:  n.ensureCluster,
		Suspended:      n.mustNotLead,
		StorageFailure: n.storageFailure,
		IgnoreStalls:   c.Faults.WatchdogOff,
		Halted:         n.halt,
		Clock:          c.Clock,
		Logger:         n.log,
	})
	if err != nil {
		return err
	}
	n.raft = n.consensus.Raft
	n.transport = n.consensus.Transport
	n.discovery.Bind(n.raft, n.transport)
	n.checks.guard.Raft = n.raft
	n.checks.guard.Conn = n.transport.Conn
	return nil
}

// openServices assembles what is above Raft, and the servers of both ports.
func (n *Node) openServices() error {
	n.openDiskGuard()
	if err := n.openProposals(); err != nil {
		return err
	}
	if err := n.openGate(); err != nil {
		return err
	}
	if err := n.openServerClient(); err != nil {
		return err
	}
	if err := n.openHolders(); err != nil {
		return err
	}
	if n.gate != nil {
		n.routes = &routecheck.Checker{
			NodeID: n.cfg.NodeID, State: n.machine, Holders: n.holders, Addresses: map[string]string{},
			Gate: n.gates.find, Answers: n.members.Answers, Canvass: peers{n}.Canvass,
		}
		for _, in := range n.cfg.Instances {
			n.routes.Addresses[in.Group] = in.Address
		}
	}
	archives := &backup.Archives{
		NodeID:          n.cfg.NodeID,
		Version:         n.cfg.Version,
		Dir:             n.dir,
		Raft:            n.raft,
		LeaderlessAfter: staleLeases * n.cfg.Profile.Lease,
		NotLeader:       n.notLeader,
		CheckVoters:     n.diskGuard.CheckRestore,
		Clock:           n.cfg.Clock,
		Logger:          n.log,
	}
	appGates := n.newAppGates()
	if n.gate != nil {
		n.tasks.Add(tasks.NodeOptional, "report queues to spares", func(ctx context.Context) error {
			return n.reportQueues(ctx, appGates.List)
		})
	}
	var err error
	n.services, err = api.New(api.Config{
		NodeID:     n.cfg.NodeID,
		Version:    n.cfg.Version,
		Profile:    n.cfg.Profile,
		State:      api.Machine{Machine: n.machine},
		Proposer:   n.proposer,
		Reader:     n.reads,
		Raft:       n.consensus.View(),
		Promises:   n.promises,
		Log:        n.dir.Log,
		Peers:      n.transport,
		Groups:     groups{n},
		Membership: n.discovery.Membership(n.members),
		Snapshots:  archives,
		Policy:     n.machine,
		Greeter:    n.discovery,
		Holders:    holders{n},
		Clock:      n.cfg.Clock,
		Address:    n.discovery.AddressOf,
		InTouch:    n.inTouch,
		Current:    n.shownNew,
		Problems: func() []problem.Problem {
			return append(n.spaceProblems(), n.problems()...)
		},
		OtherProfiles: n.discovery.OtherProfiles,
		CheckRoutes:   n.routes.CheckAll,
		Ineligible:    n.unusableStandby,
		SilenceCause:  n.discovery.SilenceCause,
		Suspended:     n.discovery.Suspended,
		Traffic:       n.traffic.LastMinute,
		Outages:       n.outages,
		AppGates:      appGates.List,
		HasGate:       n.hasGate,
		Gates:         n.knownGates,
		ServerEvents:  n.serverEvents,
		ClientIdle:    fsm.ClientIdle,
		Logger:        n.log,

		ClientCertificates: n.clientCertificates,
		FormerAppGates:     appGates.Former,
		Headline:           headline.Of,
	})
	if err != nil {
		return err
	}
	n.audit = audit.NewRecorder(n.cfg.NodeID, n.machine, n.log)
	n.grpcServer = rpc.NewServer(rpc.Config{
		NodeID:          n.cfg.NodeID,
		Credentials:     n.cfg.ServerTLS,
		Options:         transport.ServerOptions(),
		API:             n.services,
		Logger:          n.log,
		InFleet:         len(n.cfg.FleetRevision) > 0,
		CheckSuspended:  n.checkSuspended,
		CheckAdmitted:   n.discovery.CheckAdmitted,
		CheckPeer:       n.checkPeer,
		CheckGeneration: n.generation.CheckIncoming,
		CheckRestored:   n.discovery.CheckRestored,
		CheckMember:     n.checkServesStore,
		Policy:          n.machine,
		Raft:            n.raft,
		Certificate:     n.cfg.nodeCertificate,
		Audit:           n.recordCall,
	})
	n.transport.Register(n.grpcServer)
	n.services.Register(n.grpcServer)
	erased := n.openErasure().Erased
	n.openComparisons(erased)
	if err := n.openBackups(archives, erased); err != nil {
		return err
	}
	pb.RegisterLeaseServiceServer(n.grpcServer, leaseServer{n: n})
	peerpb.RegisterAppGateServiceServer(n.grpcServer, appGates)
	n.openRecovery()
	n.openDrills()
	n.openAvailability()
	n.openImpairment()
	peerpb.RegisterSpaceServiceServer(n.grpcServer, spaceServer{monitor: n.dir.Space})
	peerpb.RegisterRankServiceServer(n.grpcServer, &n.ranks)
	pb.RegisterAuditServiceServer(n.grpcServer, audit.Server{State: n.machine, Read: n.reads.Read})
	return nil
}

func (n *Node) openProbes() error {
	cfg := probe.Config{
		NodeID: n.cfg.NodeID, Dir: n.dir, Raft: n.consensus, Holders: n.holders, PProf: n.cfg.PProf,
		Ready: n.Ready, Leader: n.Leader, Ineligible: n.ineligible, Certificates: n.cfg.certificates(),
		HealthyPeer: n.healthyPeer, Servers: map[string]adapter.Config{},
	}
	if n.gate != nil {
		cfg.Collectors = n.gate.Collectors()
		cfg.Gate = n.gate.Check
		cfg.VirtualAddress = n.virtualAddress
	}
	for _, in := range n.cfg.Instances {
		cfg.Servers[in.Group] = in.Attach
		if in.Metrics != nil {
			cfg.Collectors = append(cfg.Collectors, in.Metrics)
		}
	}
	for _, s := range n.spares {
		cfg.Collectors = append(cfg.Collectors, s)
	}
	cfg.Collectors = append(cfg.Collectors, n.backups)
	cfg.Collectors = append(cfg.Collectors, member.LagCollector(n.members.ReplicaLag))
	n.httpServer = probe.New(cfg)
	n.openMetrics()
	n.openDiagnostics()
	return nil
}

func (n *Node) openProposals() error {
	var err error
	n.batcher, err = propose.NewBatcher(propose.BatcherConfig{
		Raft:       entries{n.raft, n.cfg.Faults.Entry},
		Check:      n.machine.CheckCommand,
		Admit:      n.diskGuard.Admit,
		Wall:       n.cfg.Faults.Wall,
		Leader:     n.leaderHint,
		Logger:     n.log,
		Evidence:   n.lossEvidence,
		SlowCommit: n.cfg.Profile.Lease / 2,
		// Who does not lead refuses all that waits, whatever its disk does.
		Congested: func() bool {
			return (n.machine.Behind() || n.diskGuard.Waiting()) && n.raft.State() == raft.Leader
		},
	})
	if err != nil {
		return err
	}
	n.proposer, err = propose.New(propose.NodeConfig{
		ID:      raft.ServerID(n.cfg.NodeID),
		Raft:    n.consensus.View(),
		Peers:   n.transport,
		Local:   n.batcher,
		Address: n.discovery.AddressOf,
		Logger:  n.log,
	})
	if err != nil {
		return err
	}
	leader, err := readindex.NewLeader(readindex.LeaderConfig{
		Raft:     n.raft,
		Evidence: n.transport,
		Log:      n.dir.Log,
		Barrier:  n.consensus.Barrier,
		Clock:    n.cfg.Clock,
		Hint:     n.leaderHint,
	})
	if err != nil {
		return err
	}
	n.reads, err = readindex.New(readindex.NodeConfig{
		Raft:    n.raft,
		Peers:   n.transport,
		Leader:  leader,
		State:   n.checks.guard,
		Address: n.discovery.AddressOf,
	})
	if err != nil {
		return err
	}
	n.members, err = member.New(member.Config{
		ID:       raft.ServerID(n.cfg.NodeID),
		Version:  n.cfg.Version,
		Raft:     n.consensus.Membership(),
		State:    n.machine,
		Proposer: n.proposer,
		Reach:    n.transport,
		Barrier:  n.consensus.Barrier,
		Seen:     n.discovery.Seen,
		Greet:    n.discovery.HelloTo,
		CanLead:  n.discovery.CanLead,
		Address:  n.discovery.AddressOf,
		Clock:    n.cfg.Clock,
		// They are made after this.
		LeaseLeft:        func(g *pb.Group) time.Duration { return n.services.LeaseLeft(g) },
		DeadVoterTimeout: n.cfg.DeadVoterTimeout,
		Lag: member.LagMeter{
			FreshAsOf: n.reads.FreshAsOf,
			StoredAt:  n.dir.Log.StoredAt,
			LoggedBy:  n.dir.Found.LoggedBy,
		},
		Heartbeat:       n.cfg.Profile.Heartbeat,
		RoleCertificate: auth.HasNodeRole(n.cfg.nodeCertificate()),
		Logger:          n.log,
	})
	return err
}

// fingerprint identifies the host and the model servers beside this node.
func (n *Node) fingerprint() string {
	var servers []string
	for _, in := range n.cfg.Instances {
		servers = append(servers, fmt.Sprintf("%q %s %q", in.Group, in.Attach.Kind, in.Attach.Target))
	}
	return datadir.Fingerprint(n.cfg.Faults.HostBoot, servers)
}

// openHolders attaches the model servers.
func (n *Node) openHolders() (err error) {
	n.moved, err = n.dir.Moved(n.fingerprint())
	if err != nil {
		return err
	}
	n.spares = map[string]*localSpare{}
	n.restarters = map[string]restarter{}
	n.serverLogs = map[string]*serverlog.Log{}
	for _, in := range n.cfg.Instances {
		if n.gate != nil {
			in.Attach.Work = func() evidence.Work { return n.work(in.Group) }
		}
		attached, err := in.Open(in.Attach)
		if err != nil {
			return fmt.Errorf("attach the instance of group %s: %w", in.Group, err)
		}
		n.keepBaseline(in, attached)
		n.drills.addInstance(in.Group, attached)
		n.openServerLog(in.Group, attached)
		suspender, _ := attached.(adapter.Suspender)
		bare := attached
		attached = adapter.WithDigests(attached, n.machine.Model, in.Version)
		attached = n.identifyWeights(in, attached, bare)
		attached = n.openSpare(in.Group, attached, bare)
		n.instances = append(n.instances, attached)
		h, err := holder.New(holder.Config{
			NodeID:   n.cfg.NodeID,
			Group:    in.Group,
			Instance: attached,
			Requests: n.requestsOf(in.Group),
			Address:  in.Address,
			Tags:     in.Tags,
			Profile:  n.cfg.Profile,
			Clock:    n.cfg.Clock,
			State:    n.machine,
			Proposer: n.proposer,
			Logger:   n.log,
			Moved:    n.moved,
			Current: func() bool {
				ready, _ := n.Ready()
				return ready
			},
			FeatureLevel: n.machine.FeatureLevel,
			OnRole:       n.tellGate(in.Group),
			OnLease:      in.tellOf(n.cfg.Faults.OnLease),
			Kill:         in.Kill,
			Standby:      in.Attach.Standby,
			Suspender:    suspender,
			Spare:        n.spares[in.Group] != nil,
			Failsafe:     n.promises.Collect,
			MaxPause:     n.maxPause(in),
			DemoteAborts: in.Attach.Kind == adapter.KindGRPC || len(in.Attach.Hooks.Demote) > 0,
			NamesModel:   in.Attach.Kind == adapter.KindGRPC,
			DiskTrouble:  n.diskTrouble,
			Preload:      in.Attach.Model != "" && kinds.Of(in.Attach.Kind).Init.NeedsModel,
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

// leaderHint is for NotLeaderError.
func (n *Node) leaderHint() (id, address string) {
	address, id = n.Leader()
	return id, address
}

// Close releases what Open took, in the reverse order, and waits. It is called
// after Run has returned; a node that never ran is closed too.
func (n *Node) Close() error {
	n.closed.Do(func() {
		var errs []error
		if n.gateClient != nil {
			errs = append(errs, n.gateClient.Close())
		}
		if n.serverClient != nil {
			errs = append(errs, n.serverClient.Close())
		}
		if n.grpcServer != nil {
			n.grpcServer.Stop() // streams of peers never end by themselves
			n.services.Wait()
		}
		for _, l := range []interface{ Close() error }{n.listener, n.httpListener, n.apiListener, n.gateListener} {
			if l != nil {
				_ = l.Close() // a served listener is closed already
			}
		}
		if n.consensus != nil {
			errs = append(errs, n.consensus.Close())
		}
		for _, in := range n.instances {
			errs = append(errs, in.Close())
		}
		if n.dir != nil { // after raft, which writes to it
			errs = append(errs, n.dir.Close())
		}
		n.closeErr = errors.Join(errs...)
	})
	return n.closeErr
}

// nodeCertificate returns the node's current certificate for mutual TLS, or nil if
// Config.Certificates has none.
func (c Config) nodeCertificate() *x509.Certificate {
	if cert := c.mutualCertificate(); cert != nil {
		return cert.MutualLeaf()
	}
	return nil
}
