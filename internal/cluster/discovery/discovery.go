// SPDX-License-Identifier: Apache-2.0

// Package discovery finds a node's cluster and keeps track of its peers. It bootstraps or joins,
// decides whether a node without data may take part in Raft, exchanges Hello messages, follows
// peers that change their address, and suspends a node whose ID is in use elsewhere.
package discovery

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/cluster/recovery"
	"github.com/hastate/hastate/internal/storage/datadir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/transport"
)

// Config describes this node. The fields shared with node.Config mean the same.
type Config struct {
	NodeID          string
	Listen          string
	Advertise       string
	Version         string
	Profile         string
	BootstrapExpect int
	Join            []string
	Replica         bool
	AllowPlaintext  bool
	// Restore, if set, makes a new cluster begin from a backup.
	Restore RestoreFunc
	// RoleCertificate is whether this node's certificate has the node role.
	RoleCertificate bool
	// Dial has the credentials for other nodes; nil means plaintext.
	Dial []grpc.DialOption
	Dir  *datadir.Dir
	// Generation separates the members from those that a recovery has removed.
	Generation *recovery.Generation
	// Ready reports whether this node has caught up with its cluster.
	Ready func() (bool, string)
	// Answers reports whether a member has responded recently.
	Answers func(raft.ServerID) bool
	// MemberHello is Introduce plus what only members may know.
	MemberHello func() *pb.HelloRequest
	// OnHello receives each accepted Hello, and OnForget the ID of each node that has left.
	OnHello  func(*pb.HelloRequest)
	OnForget func(id string)
	Clock    clock.Clock
	Logger   *slog.Logger
}

// Discovery is what one node knows about the others.
type Discovery struct {
	// Exchange greets its contacts every GreetEvery, which may be changed before it runs, and when
	// GreetDue has a signal: see GreetSoon.
	GreetEvery time.Duration
	GreetDue   chan struct{}

	cfg       Config
	log       *slog.Logger
	bootID    string
	identity  *datadir.Identity
	machine   *fsm.Machine
	raft      *raft.Raft
	transport *transport.Transport
	// hadState: there was a Raft log, or a snapshot, when the node opened.
	hadState bool
	// foundIndex is how far the log, or the state, went then.
	foundIndex uint64
	admission  admission
	// enteredAt is when Enter started. It belongs to that goroutine.
	enteredAt    time.Time
	existing   existingClusters
	foreign    foreignNodes
	silences   silences
	handshakes handshakes
	// conflict is why this node is suspended, nil if it is not.
	conflict atomic.Pointer[conflict]
	// peerRestores: a founder without data had --restore-from.
	peerRestores atomic.Bool
	// lookupHost resolves a name to its IP addresses.
	lookupHost func(ctx context.Context, host string) ([]string, error)
	// warnFull says once that there is no room for another address.
	warnFull sync.Once

	ownDirectory   ownDirectory
	conns searchConns

	// mu guards the fields below.
	mu          sync.Mutex
	joinProblem string
	peers    map[string]peerState
	// directories are by hub. voterDirectoryAt is when a voter's last arrived.
	directories      map[string]directoryCopy
	voterDirectoryAt time.Time
	standIns         standInState
	// spokeSince is when this node first found itself a replica in a star. The voters get time to
	// respond from then.
	spokeSince time.Time
	// greetNow has the arguments of GreetSoon. announce is set by announceGate, last at announced.
	greetNow       map[string]bool
	announce  bool
	announcedAt time.Time
}

// New precedes the start of Raft, which calls Suspended. All other methods need Bind first.
func New(cfg Config) *Discovery {
	var boot [8]byte
	_, _ = rand.Read(boot[:]) // it never fails
	d := &Discovery{
		cfg:         cfg,
		log:         cfg.Logger,
		bootID:      hex.EncodeToString(boot[:]),
		identity:    cfg.Dir.Identity,
		machine:     cfg.Dir.State,
		hadState:    cfg.Dir.HadState,
		GreetEvery:  ExchangeInterval,
		GreetDue:    make(chan struct{}, 1),
		lookupHost:  net.DefaultResolver.LookupHost,
		peers:    map[string]peerState{},
		directories: map[string]directoryCopy{},
		standIns:    standInState{failed: map[string]*failedStandIn{}},
	}
	d.handshakes.due = make(chan struct{}, 1)
	if d.hadState || d.identity.Admitted() {
		d.admission.admit()
	}
	return d
}

// Bind supplies Raft once it has started, before any request is served.
func (d *Discovery) Bind(r *raft.Raft, t *transport.Transport) {
	applied, _ := d.machine.Applied()
	d.raft = r
	d.transport = t
	d.foundIndex = max(applied, r.LastIndex())
}

// Suspended reports whether this node must take no part in Raft: see Suspension.
func (d *Discovery) Suspended() bool { return d.conflict.Load() != nil || d.cfg.Generation.Removed() }

// Problems has a line for a failed join, a suspension, each rejected handshake and each node of
// another cluster.
func (d *Discovery) Problems() []string {
	own := slices.DeleteFunc([]string{d.JoinProblem(), d.Suspension()}, func(why string) bool { return why == "" })
	return slices.Concat(own, d.handshakeProblems(), d.foreign.problems(d.cfg.Clock.Now()))
}

// setJoinProblem notes why this node is in no cluster, empty when it is.
func (d *Discovery) setJoinProblem(text string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.joinProblem = text
}

// JoinProblem is why this node is in no cluster, empty if it is in one.
func (d *Discovery) JoinProblem() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.joinProblem
}
