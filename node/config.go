// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/cluster/member"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/storage/datadir"
	"github.com/hastate/hastate/internal/storage/logstore"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/transport"
)

// Config is everything that a node needs to know. Durations come from Profile.
type Config struct {
	// NodeID is unique in the cluster and never changes for a data folder.
	NodeID string
	// DataDir holds the log, the state and the snapshots of this node alone.
	DataDir string
	// Listen is the address of the gRPC port; port 0 picks a free one.
	Listen string
	// Advertise is how the others reach Listen; empty: Listen as bound.
	Advertise string
	// HTTPListen is the address of the HTTP port; empty: none.
	HTTPListen string
	// APIListen is the address of the HTTP/JSON API; empty: none. With ServerTLS, it uses the one
	// of Certificates that has a CA, and requires client certificates from that CA.
	APIListen string
	// PProf serves profiles of this process on the HTTP port.
	PProf bool
	// Gate forwards requests of clients to primaries.
	Gate GateConfig
	// BootstrapExpect is how many nodes found each other before a new cluster is
	// begun; 0: join an existing one, or go on with the data folder.
	BootstrapExpect int
	// Join are gRPC addresses of other nodes.
	Join []string
	// Restore makes a new cluster begin from a backup.
	Restore RestoreConfig
	// Replica joins without a vote.
	Replica bool
	// DeadVoterTimeout, while this node leads, removes a voter that has been silent for so long, if
	// another node has become a voter meanwhile. It is at least a minute; 0: never.
	DeadVoterTimeout time.Duration
	// LogStore is how the log is kept; empty: as it is in the data folder, and
	// DefaultLogStore in a new one.
	LogStore LogStoreKind
	// Profile are the timeouts.
	Profile election.Profile
	// Instances are the model servers beside this node, at most one per group.
	Instances []InstanceConfig
	// Snapshot says when the log is compacted.
	Snapshot SnapshotPolicy
	// Backup schedules backups, and S3 says how s3:// locations are reached.
	Backup BackupConfig
	S3     S3Config
	// ServerTLS secures the gRPC port. Nil means plaintext, which is refused off loopback without
	// AllowPlaintext.
	ServerTLS credentials.TransportCredentials
	// ClientTLS secures the connections to other nodes. Nil means the same as for ServerTLS.
	ClientTLS      credentials.TransportCredentials
	AllowPlaintext bool
	// Certificates are those whose files are read again while the node runs.
	Certificates []*Certificate
	// Version is reported to people and to other nodes.
	Version string
	// FleetRevision is the revision.json of a host's directory from hactl. Status compares those of
	// all nodes.
	FleetRevision []byte
	// DebugConfig is the program's configuration for the archive of "hactl debug". It may be nil,
	// and must have no secrets.
	DebugConfig []byte
	// Problems returns the program's own problems, which status shows with the node's. It may be
	// nil, and must not block.
	Problems func() []string
	// ProblemDetails is like Problems, but each has a code, evidence and advice.
	ProblemDetails func() []*pb.Problem
	// Warnings returns further warnings for the status. It may be nil, and must not block.
	Warnings func() []string
	// Logger must not wait for a reader: the end of a lease would.
	Logger *slog.Logger
	// Bind opens the listener named "grpc", "http", "api" or "gate". The default is a new TCP
	// socket.
	Bind func(name, address string) (net.Listener, error)

	// Clock is for tests only; nil: CLOCK_BOOTTIME.
	Clock clock.Clock
	// Faults are for tests only.
	Faults Faults
}

// Faults let a test break one thing at a time.
type Faults struct {
	Network transport.FaultHook
	Log     logstore.Fault
	// HostBoot names the run of the host's kernel as if this were another host; empty: the kernel's
	// own name.
	HostBoot string
	// WatchdogOff disables the stall watchdog.
	WatchdogOff bool
	// TransferStuck replaces the measurement of how long a leadership transfer has been stuck.
	TransferStuck func() time.Duration
	// Wall is the wall clock for stamps that people read; nil: time.Now.
	Wall func() time.Time
	// Entry is called with each encoded entry that was gathered for Raft, before Raft
	// gets it, and may block: then this node proposes nothing meanwhile. nil: nothing
	// is called.
	Entry func(entry []byte)
	// OnLease is told the changes of the leases held beside this node, in instants
	// of Clock: their beginning and renewals before anything is done under them,
	// their end before anybody else hears of it. It is called by a goroutine of each
	// group and must not block. nil: nobody is told.
	OnLease func(LeaseChange)
}

// LeaseChange is the beginning, a renewal or the end (Ended) of the lease of a Group in an Epoch.
// The lease is valid between the Instants From and Until.
type LeaseChange = holder.LeaseChange

// Instant is a time on the host's CLOCK_BOOTTIME, on which leases are measured.
type Instant = clock.Instant

// Now is the current Instant.
func Now() Instant { return clock.Boot{}.Now() }

// InstanceConfig is one model server beside the node.
type InstanceConfig struct {
	// Group that it serves.
	Group string
	// Address for its clients.
	Address string
	// GRPCAddress is where the gate sends gRPC calls, if not to Address.
	GRPCAddress string
	Tags        *pb.InstanceTags
	// Capacity and Weight are for balanced routes: see serverside.Instance.
	Capacity int
	Weight   float64
	// Attach says how it is watched and told of its role.
	Attach instance.Config
	// Version is the name and version of the registered model that the server was started with, for
	// one that does not show its digest; nil: that is not said.
	Version *pb.ModelRef
	// Variant names how the server's files differ on purpose from those of the group's other servers.
	Variant string
	// Open makes the adapter of Attach; nil: instance.Open.
	Open func(instance.Config) (instance.Instance, error)
	// Kill ends the server's process when it does not obey and its lease ends; nil: nobody can. nil
	// as its result says that the process is certainly gone. With it Attach is Killable.
	Kill func(ctx context.Context, reason string) error
	// OnLease is told the changes of its lease as Faults.OnLease is; nil: nobody is told.
	OnLease func(LeaseChange)
	// Metrics are figures of the server that /metrics shows beside those of the node; nil: none.
	Metrics prometheus.Collector
}

// SnapshotPolicy says when the Raft log is compacted.
type SnapshotPolicy struct {
	// Interval between looks at Threshold.
	Interval time.Duration
	// Threshold is how many entries make a snapshot worth while.
	Threshold uint64
	// Trailing entries are kept for followers that are a little behind.
	Trailing uint64
	// LogBytes: a log that is larger is compacted at once, down to half of that, however
	// few entries it has: one may be a single renewal or a thousand writes.
	LogBytes int64
}

// DefaultSnapshotPolicy is used for zero fields.
var DefaultSnapshotPolicy = SnapshotPolicy{
	Interval:  30 * time.Second,
	Threshold: 8192,
	Trailing:  16384,
	LogBytes:  512 << 20,
}

// minLogBytes is the least that SnapshotPolicy.LogBytes may be: some of the largest entries.
const minLogBytes = 4 * hastate.MaxEntryBytes

// LogStoreKind is a format of the Raft log on disk.
type LogStoreKind = logstore.Kind

// The kinds of log store.
const (
	LogStoreSegments LogStoreKind = logstore.Segments
	LogStoreBolt     LogStoreKind = logstore.Bolt
)

// DefaultLogStore is how the log of a new data folder is kept.
const DefaultLogStore = datadir.DefaultLogStore

// MaxInstances bounds the instances beside one node.
const MaxInstances = 1024

// withDefaults fills what the caller left out.
func (c Config) withDefaults() Config {
	if c.Clock == nil {
		c.Clock = clock.Boot{}
	}
	if c.Bind == nil {
		c.Bind = func(_, address string) (net.Listener, error) { return sockets.Listen(address) }
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.Profile == (election.Profile{}) {
		c.Profile = election.Lan
	}
	if c.Snapshot.Interval == 0 {
		c.Snapshot.Interval = DefaultSnapshotPolicy.Interval
	}
	if c.Snapshot.Threshold == 0 {
		c.Snapshot.Threshold = DefaultSnapshotPolicy.Threshold
	}
	if c.Snapshot.Trailing == 0 {
		c.Snapshot.Trailing = DefaultSnapshotPolicy.Trailing
	}
	if c.Snapshot.LogBytes == 0 {
		c.Snapshot.LogBytes = DefaultSnapshotPolicy.LogBytes
	}
	for i := range c.Instances {
		if c.Instances[i].Group == "" {
			c.Instances[i].Group = hastate.DefaultGroup
		}
		if c.Instances[i].Open == nil {
			c.Instances[i].Open = adapter.Open
		}
		c.Instances[i].Attach.Killable = c.Instances[i].Attach.Killable || c.Instances[i].Kill != nil
		c.Instances[i].Attach.Fence = c.FenceOf(c.Instances[i])
	}
	return c
}

// Validate checks what can be checked without I/O; every error says what to do.
func (c Config) Validate() error {
	c = c.withDefaults()
	var errs []error
	add := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if err := input.CheckName("node id", c.NodeID); err != nil {
		errs = append(errs, err)
	}
	if c.DataDir == "" {
		add("data dir is missing: give the node its own directory")
	}
	errs = append(errs, c.validateAddresses()...)
	if c.BootstrapExpect < 0 || c.BootstrapExpect > 9 {
		add("bootstrap expect is %d: use 1, 3 or 5 (0 to join an existing cluster)", c.BootstrapExpect)
	}
	if c.BootstrapExpect > 0 && c.Replica {
		add("bootstrap expect is %d and replica is set: the nodes that bootstrap a cluster are voters",
			c.BootstrapExpect)
	}
	if c.DeadVoterTimeout != 0 && c.DeadVoterTimeout < member.MinDeadVoterTimeout {
		add("dead voter timeout is %v: use at least %v, or 0 to never remove a voter",
			c.DeadVoterTimeout, member.MinDeadVoterTimeout)
	}
	if err := c.Profile.Validate(); err != nil {
		errs = append(errs, fmt.Errorf("profile %s: %w", c.Profile.Name, err))
	}
	if c.LogStore != "" && !slices.Contains(logstore.Kinds, c.LogStore) {
		add("unknown log store %q: use one of %q, or leave it unset", c.LogStore, logstore.Kinds)
	}
	if c.Snapshot.LogBytes < minLogBytes {
		add("snapshot log bytes is %d: use at least %d, or the log would be compacted every few writes",
			c.Snapshot.LogBytes, minLogBytes)
	}
	if len(c.Instances) > MaxInstances {
		add("%d instances: one node supports at most %d", len(c.Instances), MaxInstances)
	}
	errs = append(errs, c.Gate.validate(c.AllowPlaintext)...)
	errs = append(errs, c.validateFences()...)
	groups := map[string]bool{}
	for i, in := range c.Instances {
		if err := input.CheckName("group", in.Group); err != nil {
			errs = append(errs, fmt.Errorf("instance %d: %w", i, err))
		}
		if groups[in.Group] {
			add("instance %d: group %q already has an instance on this node", i, in.Group)
		}
		groups[in.Group] = true
		if valid := in.Capacity >= 0 && in.Weight >= 0 && in.Weight <= 1e6; !valid {
			add("instance %d: capacity must not be negative, and weight must be between 0 and 1000000: "+
				"omit them for the defaults",
				i)
		}
		if in.Address == "" && c.Gate.Listen != "" {
			add("instance %d has no address: the gate needs one to forward client requests", i)
		}
		errs = append(errs, in.validateAddresses(i, c.Gate.Listen != "")...)
		switch v := in.Version; {
		case v == nil:
		case v.GetName() == "" || v.GetVersion() == "":
			add("instance %d: version %q:%q must be NAME:VERSION, as it is registered", i, v.GetName(), v.GetVersion())
		}
		if err := in.Attach.Validate(); err != nil {
			errs = append(errs, fmt.Errorf("instance %d: %w", i, err))
		}
	}
	return errors.Join(errs...)
}

// validateAddresses checks the addresses of instance i that must be host:port. Without a gate,
// Address is only shown to clients and may be a URL.
func (in InstanceConfig) validateAddresses(i int, hasGate bool) []error {
	var errs []error
	if len(in.Address) > hastate.MaxURIBytes {
		errs = append(errs, fmt.Errorf("instance %d: address is longer than %d bytes", i, hastate.MaxURIBytes))
	} else if err := input.RefuseURL(in.Address); err != nil && hasGate {
		errs = append(errs, fmt.Errorf("instance %d: address %w", i, err))
	}
	if in.GRPCAddress != "" {
		errs = append(errs, checkAddress(fmt.Sprintf("instance %d: gRPC", i), in.GRPCAddress, false))
	}
	err := input.RefuseURL(in.Attach.Target)
	if err != nil && slices.Contains([]string{adapter.KindGRPC, adapter.KindTCP, "grpc-health"}, in.Attach.Kind) {
		errs = append(errs, fmt.Errorf("instance %d: kind %s: target %w", i, in.Attach.Kind, err))
	}
	return errs
}

func (c Config) validateAddresses() []error {
	var errs []error
	check := func(what, addr string, portZero bool) {
		if err := checkAddress(what, addr, portZero); err != nil {
			errs = append(errs, err)
		}
	}
	check("listen", c.Listen, true)
	if c.Advertise != "" {
		check("advertise", c.Advertise, false)
	}
	errs = append(errs, refuseWildcard("advertise", c.Advertise))
	if c.Gate.Listen != "" {
		errs = append(errs, refuseWildcard("gate advertise", c.Gate.Advertise))
	}
	if c.HTTPListen != "" {
		check("http listen", c.HTTPListen, true)
	}
	if c.APIListen != "" {
		check("api listen", c.APIListen, true)
		host, _, err := net.SplitHostPort(c.APIListen)
		if err == nil && c.ServerTLS == nil && !c.AllowPlaintext && !input.Loopback(host) {
			errs = append(errs, fmt.Errorf("api listen address %q is not loopback and there is no TLS: "+
				"configure certificates, or allow plaintext explicitly",
				c.APIListen))
		}
		if c.ServerTLS != nil && c.mutualCertificate() == nil {
			errs = append(errs, errors.New("api listen with ServerTLS needs a certificate with a CA in Certificates"))
		}
	}
	for _, j := range c.Join {
		check("join", j, false)
	}
	host, _, err := net.SplitHostPort(c.Listen)
	if err == nil && c.ServerTLS == nil && !c.AllowPlaintext && !input.Loopback(host) {
		errs = append(errs, fmt.Errorf("listen address %q is not loopback and there is no TLS: "+
			"configure certificates, or allow plaintext explicitly",
			c.Listen))
	}
	if host, _, err := net.SplitHostPort(c.Listen); err == nil && c.Advertise == "" && unspecified(host) {
		errs = append(errs, fmt.Errorf(
			"listen address %q is a wildcard (every interface): set --advertise to the address that other nodes dial",
			c.Listen,
		))
	}
	return errs
}

// refuseWildcard refuses an advertised address such as 0.0.0.0:7001: a node that dials it reaches
// its own host.
func refuseWildcard(what, addr string) error {
	if host, _, err := net.SplitHostPort(addr); err == nil && unspecified(host) {
		return fmt.Errorf("%s address %q is unspecified (every interface), so other nodes cannot dial it: "+
			"use this host's IP address or DNS name",
			what, addr)
	}
	return nil
}

func checkAddress(what, addr string, portZero bool) error {
	if err := input.RefuseURL(addr); err != nil {
		return fmt.Errorf("%s address %w", what, err)
	}
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return fmt.Errorf("%s address %q: %w: use host:port", what, addr, err)
	}
	if n, err := strconv.Atoi(port); err != nil || n < 0 || n > 65535 || n == 0 && !portZero {
		return fmt.Errorf("%s address %q: the port is not a number from 1 to 65535", what, addr)
	}
	if len(host) > hastate.MaxURIBytes {
		return fmt.Errorf("%s address is longer than %d bytes", what, hastate.MaxURIBytes)
	}
	return nil
}

func unspecified(host string) bool {
	address, _, _ := strings.Cut(host, "%") // an IPv6 zone
	ip := net.ParseIP(address)
	return host == "" || ip != nil && ip.IsUnspecified()
}

// dialOptions are the credentials for calls to other nodes; none means that the
// transport decides (plaintext to loopback only, unless allowed).
func (c Config) dialOptions() []grpc.DialOption {
	if c.ClientTLS == nil {
		return nil
	}
	return []grpc.DialOption{grpc.WithTransportCredentials(c.ClientTLS)}
}
