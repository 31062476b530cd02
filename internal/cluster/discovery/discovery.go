// SPDX-License-Identifier: Apache-2.0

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
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/storage/datadir"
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
	// Restore, if set, makes a new cluster start from a backup.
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
	MemberHello func() *peerpb.HelloRequest
	// OnHello receives each accepted Hello.
	OnHello func(*peerpb.HelloRequest)
	// OnForget receives the ID of each node that has left.
	OnForget func(id string)
	Clock    clock.Clock
	Logger   *slog.Logger
}

// Discovery is what one node knows about the others.
type Discovery struct {
	// GreetEvery is how often Exchange greets the contacts. It may be changed before Exchange runs.
	GreetEvery time.Duration
	// GreetDue wakes Exchange between two rounds. See GreetSoon.
	GreetDue chan struct{}

	cfg Config
	log *slog.Logger
	// bootID tells this process from others with the same node ID.
	bootID    string
	identity  *datadir.Identity
	machine   *fsm.Machine
	raft      *raft.Raft
	transport *transport.Transport
	// hadState is set if the node had a Raft log or a snapshot when it opened.
	hadState bool
	// foundIndex is the last index of the log or the state at that time.
	foundIndex uint64
	admission  admission
	// enteredAt is when Enter started. Only that goroutine uses it.
	enteredAt  time.Time
	existing   existingClusters
	foreign    foreignNodes
	silences   silences
	handshakes handshakes
	// conflict is why this node is suspended, or nil.
	conflict atomic.Pointer[conflict]
	// peerRestores is set once a founder without data has reported --restore-from.
	peerRestores atomic.Bool
	// lookupHost resolves a name to its IP addresses.
	lookupHost func(ctx context.Context, host string) ([]string, error)
	// warnFull warns once that there is no room for another address.
	warnFull sync.Once

	ownDirectory ownDirectory
	conns        searchConns

	// mu guards the fields below.
	mu          sync.Mutex
	joinProblem string
	// peers has the latest news of each other node, by ID.
	peers map[string]peerState
	// directories has the last directory of each hub, by ID.
	directories map[string]directoryCopy
	// voterDirectoryAt is when a directory last arrived from a voter.
	voterDirectoryAt time.Time
	standIns         standInState
	// spokeSince is when this node first found itself a replica in a star. The voters get time to
	// respond from then.
	spokeSince time.Time
	// greetNow has the IDs that GreetSoon was called with since the last round, or allContacts.
	greetNow map[string]bool
	// announce is set if the next round tells all contacts that the directory has changed.
	announce bool
	// announcedAt is when announceGate last set announce.
	announcedAt time.Time
}

// New returns a Discovery before Raft starts, because Raft calls Suspended. All other methods need
// Bind first.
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
		peers:       map[string]peerState{},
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

// Problems names a failed join, a suspension, each rejected handshake and each node of another
// cluster.
func (d *Discovery) Problems() []problem.Problem {
	var own []problem.Problem
	if why := d.JoinProblem(); why != "" {
		own = append(own, problem.Problem{Code: problem.NodeNotJoined, Evidence: why})
	}
	if why := d.Suspension(); why != "" {
		own = append(own, problem.Problem{Code: problem.NodeSuspended, Evidence: why})
	}
	return slices.Concat(own, d.handshakeProblems(), d.foreign.problems(d.cfg.Clock.Now()))
}

// nonEmpty removes the empty strings from values, in place, and returns the rest.
func nonEmpty(values ...string) []string {
	return slices.DeleteFunc(values, func(value string) bool { return value == "" })
}

// setJoinProblem records why this node is in no cluster. The text is empty once it is in one.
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
