// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"runtime/debug"
	"strings"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/cluster/vip"
	"github.com/hastate/hastate/internal/primary/traffic"
)

// Settings are what an operator chooses. The zero value is one group, the default limits
// and no access log.
type Settings struct {
	// Group is for requests that name none and fit no route. Empty: that of the only instance beside the
	// gate, or else the default group.
	Group string
	// Routes find the group of a request that names none. The first that fits counts.
	Routes []Route
	// Resume is the mode for requests that match no route, and for routes that set none.
	Resume resume.Mode
	// Warm is Route.Warm for the default route: requests that match no route. Routes do not inherit it.
	Warm bool
	// Balance is that of the default route.
	Balance Balance
	// Fallback and Clients are those of the default route. Routes do not inherit them.
	Fallback *Fallback
	Clients  *ClientLimits
	// StoreResponses is that of the default route. Responses has the limits for all routes.
	StoreResponses bool
	Responses      ResponseLimits
	// Protect turns on Route.Protect for every route.
	Protect bool
	// AllowPaths are more requests that protected routes pass, as "[METHOD:]/path". In the path, * is
	// one segment and a final ** is one or more.
	AllowPaths []string
	// DenyPaths are requests that protected routes refuse in any case, written like AllowPaths.
	DenyPaths []string
	// APIKeys are the keys that clients need on every route. If it is nil, the model server gets their credentials.
	APIKeys *APIKeys
	// IgnoreGroupHeader ignores X-HA-Group from clients, so that only the routes select a group.
	IgnoreGroupHeader bool
	// Warming bounds the warming of all routes.
	Warming Warming
	// TrustedProxies are the load balancers whose Forwarded and X-Forwarded-* headers are kept.
	// If any are listed, those headers are dropped from all other clients.
	TrustedProxies []netip.Prefix
	// RewriteHost sends the model server its own address as Host. The client's Host is in X-Forwarded-Host.
	RewriteHost bool
	Limits      Limits
	// AccessLog writes a line for each request.
	AccessLog bool
	// TLS serves TLS instead of plaintext, nil: plaintext. It needs a certificate in Certificates.
	TLS *tls.Config `json:"-"`
	// Tracer makes spans for the traces of clients; nil: nobody does.
	Tracer trace.Tracer
}

// Route leads requests to a group. Empty fields fit everything.
type Route struct {
	// Host is the name that the client asked for, without a port; "*.example.org" is any name below.
	Host string
	// Path is what the path begins with, in whole segments: /chat fits /chat and /chat/x.
	Path string
	// Model is the model that the request names; a final * matches any rest. A request that names
	// none prefers a route without Model, and then one to Settings.Group.
	Model string
	// ServedModel is the name that the server gets in place of a model that it does not list, which is
	// then an alias. The response has the client's name. If it is empty, the request is not changed.
	ServedModel string
	// Group is that of Settings if empty.
	Group string
	// StripPath takes Path away before the instance sees it.
	StripPath bool
	// Standbys: the requests only read, and ready standbys answer them in turn.
	Standbys bool
	// Balance distributes stateless inference over all ready servers.
	Balance Balance
	// Resume says how running inference requests survive the loss of their server.
	Resume resume.Mode
	// Warm sends the prompts that the primary has served to its likely successor, to fill that
	// standby's prefix cache.
	Warm bool
	// Fallback serves stateless inference while the primary cannot. If it is nil, requests wait for a primary.
	Fallback *Fallback
	// Clients are the limits of each client, or nil for none.
	Clients *ClientLimits
	// StoreResponses keeps the prompts and outputs of /v1/responses in the cluster, for previous_response_id.
	StoreResponses bool
	// Protect passes only inference requests. Others, such as a server's sleep, load and delete
	// endpoints, get 403.
	Protect bool
}

// Warming bounds the warming of standbys. Zero fields use the defaults.
type Warming struct {
	// MinBytes is the size of the smallest request worth sending. The default is 2 KiB.
	MinBytes int64
	// QueueBytes and Queue bound the size and number of waiting prompts. The defaults are 32 MiB, at most a
	// quarter of Limits.KeptBytes, and 256.
	QueueBytes int64
	Queue      int
	// Concurrency is how many warming requests run at once. The default is 1.
	Concurrency int
}

// Limits bound what clients can make a gate do. Zero fields are those of DefaultLimits, except
// that Requests and KeptBytes are lower if the Go runtime's memory limit (GOMEMLIMIT) calls for that.
type Limits struct {
	// Requests under way, held ones included. More are refused.
	Requests int
	// Held is how many requests wait for a primary at once, HoldTime how long each may. Held also
	// bounds the queue of each balanced group, in which requests wait without a time limit.
	Held     int
	HoldTime time.Duration
	// KeptBytes is the memory for all buffered requests and output, with their copies. KeptBody is the
	// largest body that is buffered for a second attempt. A longer one is sent once.
	KeptBytes, KeptBody int64
	// HeaderBytes bounds the headers of a request, HeaderTime the time that they take.
	HeaderBytes int
	HeaderTime  time.Duration
	// Slow is how long a client may send nothing of a body that it has begun, or take nothing of
	// its answer. An answer that pauses by itself is not bounded.
	Slow time.Duration
	// Idle is how long a connection without requests is kept.
	Idle time.Duration
}

// DefaultLimits are used for zero fields. HoldTime is longer than a switchover drains unless told otherwise.
var DefaultLimits = Limits{
	Requests: 16384, Held: 4096, HoldTime: 30 * time.Second, KeptBytes: 512 << 20, KeptBody: 32 << 20,
	HeaderBytes: 64 << 10, HeaderTime: 10 * time.Second, Slow: time.Minute, Idle: 2 * time.Minute,
}

// requestMemory is about what a streamed request needs outside KeptBytes: connections, stacks and copy buffers.
const requestMemory = 128 << 10

// withDefaults fills zero fields.
func (l Limits) withDefaults() Limits { return l.within(debug.SetMemoryLimit(-1)) }

// within fills zero fields for a process with that much memory. Buffers may use a quarter of it, and
// requests a third. The rest is for the node's state and for garbage.
func (l Limits) within(memory int64) Limits {
	d := DefaultLimits
	d.KeptBytes, d.Requests = min(d.KeptBytes, memory/4), int(min(int64(d.Requests), memory/3/requestMemory))
	l.Requests = cmp.Or(l.Requests, d.Requests)
	l.Held = cmp.Or(l.Held, d.Held)
	l.HoldTime = cmp.Or(l.HoldTime, d.HoldTime)
	l.KeptBytes = cmp.Or(l.KeptBytes, d.KeptBytes)
	l.KeptBody = cmp.Or(l.KeptBody, d.KeptBody)
	l.HeaderBytes = cmp.Or(l.HeaderBytes, d.HeaderBytes)
	l.HeaderTime = cmp.Or(l.HeaderTime, d.HeaderTime)
	l.Slow = cmp.Or(l.Slow, d.Slow)
	l.Idle = cmp.Or(l.Idle, d.Idle)
	return l
}

// maxRoutes bounds the table: it is read from its beginning for each request.
const maxRoutes = 1000

// Validate checks what can be checked without I/O; every error says what to do.
func (s Settings) Validate() error {
	var errs []error
	l := s.Limits.withDefaults()
	for name, value := range map[string]int64{
		"requests": int64(l.Requests), "held": int64(l.Held), "hold time": int64(l.HoldTime), "kept bytes": l.KeptBytes, "kept body": l.KeptBody,
		"header bytes": int64(l.HeaderBytes), "header time": int64(l.HeaderTime), "slow": int64(l.Slow), "idle": int64(l.Idle),
		"warming min bytes": s.Warming.MinBytes, "warming queue bytes": s.Warming.QueueBytes, "warming queue": int64(s.Warming.Queue),
		"warming concurrency": int64(s.Warming.Concurrency),
	} {
		if value < 0 {
			errs = append(errs, fmt.Errorf("gate: %s is negative: omit it to use the default", name))
		}
	}
	if len(s.Routes) > maxRoutes {
		errs = append(errs, fmt.Errorf("gate: %d routes: at most %d are allowed", len(s.Routes), maxRoutes))
	}
	for i, r := range s.Routes {
		if r.Path != "" && !strings.HasPrefix(r.Path, "/") {
			errs = append(errs, fmt.Errorf("gate: path %q of route %d must begin with /: write it as clients request it", r.Path, i))
		}
		if r.Host != "" && strings.ContainsAny(r.Host, ":/ ") {
			errs = append(errs, fmt.Errorf("gate: host %q of route %d is not a host name: omit the scheme, port and path", r.Host, i))
		}
		if r.StripPath && strings.Trim(r.Path, "/") == "" {
			errs = append(errs, fmt.Errorf("gate: route %d strips its path prefix but has no path: set one", i))
		}
		if !r.Resume.Valid() {
			errs = append(errs, fmt.Errorf("gate: unknown resume mode %q in route %d: use auto, always, off, same or any, or leave it out", r.Resume, i))
		}
		if r.Standbys && r.Warm {
			errs = append(errs, fmt.Errorf("gate: route %d has both standbys and warm: warming needs requests that the primary serves", i))
		}
		if len(r.Group) > hastate.MaxNameBytes {
			errs = append(errs, fmt.Errorf("gate: group of route %d is longer than %d bytes", i, hastate.MaxNameBytes))
		}
	}
	if !s.Resume.Valid() {
		errs = append(errs, fmt.Errorf("gate: unknown resume mode %q: use auto, always, off, same or any, or leave it out", s.Resume))
	}
	for i, p := range s.TrustedProxies {
		if !p.IsValid() || p.Addr().Is4In6() {
			errs = append(errs, fmt.Errorf("gate: trusted proxy %d (%s) is not an IPv4 or IPv6 CIDR range: write it as 10.0.0.0/8 or fd00::/8", i, p))
		}
	}
	if len(s.Group) > hastate.MaxNameBytes {
		errs = append(errs, fmt.Errorf("gate: group is longer than %d bytes", hastate.MaxNameBytes))
	}
	if s.TLS != nil && len(s.TLS.Certificates) == 0 {
		errs = append(errs, errors.New("gate: TLS without a certificate: specify a certificate and key"))
	}
	return errors.Join(append(errs, s.validateOptions())...)
}

// Config is what a Gate needs. All fields are required but Settings, Instances and Logger.
type Config struct {
	Settings
	// Client is where routes store responses. It may be nil if none does.
	Client *client.Client
	// Node is the id of this node.
	Node    string
	Cluster Cluster
	// Instances are those beside this node, at most one per group.
	Instances []Instance
	Logger    *slog.Logger
	// Candidates returns the ready standbys of a group that could replace its primary and have the same
	// model, best first. It must not block. If it is nil, Cluster.Standbys is used.
	Candidates func(group string) []string
	// Members returns the nodes over which a group is balanced, in priority order, whether they respond
	// or not. It must not block. If it is nil, they are the primary and Candidates.
	Members func(group string) []string
	// Quorum reports whether this node is in contact with a quorum. It must not block. If it is nil, FallbackLocal is never used.
	Quorum func() bool
	// Inference reports whether a group's instances are inference servers, which makes resume.Auto its
	// default. It must not block, and may be nil.
	Inference func(group string) bool
	// Kind returns the Instance.Kind that all instances of a group share, or "". It must not block, and may be nil.
	Kind func(group string) string
	// Model identifies the model version of a node's instance. A response continues only on the same
	// one. It must not block. If it is nil, all instances count as equal.
	Model func(group, node string) string
	// ClusterID returns a value that all gates share and their clients do not know, or "" until there is
	// one. With APIKeys, it signs the IDs of responses that a model server stores. If it is nil, such an
	// ID is valid only at the gate that returned it.
	ClusterID func() string
	// Traffic receives the outcomes of requests. Package node sets it; it may be nil.
	Traffic *traffic.Meter
	// VirtualAddress follows the connections to an address that keepalived moves. Package node sets it; it may be nil.
	VirtualAddress *vip.Address
	// Revoked reports whether the certificate of an application gate is revoked. It must not block, and may be nil.
	Revoked func(certificateID string) bool
	// app is set in the gates of an AppGate.
	app *AppGate
	// connections of clients that are open at most; 0: maxConnections. Only tests have another limit.
	connections int
	// lastCall and cooldown are the constants if they are 0. Only tests have others.
	lastCall, cooldown time.Duration
	// probeTimeout replaces the timeouts of fallback probes in tests.
	probeTimeout time.Duration
}

// Cluster is what this node knows of the others. It is asked for each request and must
// answer from memory.
type Cluster interface {
	// Primary is who serves a group. Its Node is empty if nobody is known to at the moment.
	Primary(group string) Primary
	// Standbys are the nodes whose instances are ready and are not the primary.
	Standbys(group string) []string
	// Peer says how to reach the gate of another node; false: it has none, or none is known yet.
	// Of this node, only the address is used, to tell which servers share its host.
	Peer(node string) (Peer, bool)
	// Changed is closed at the next change of any answer above. It is to be got before
	// looking.
	Changed() <-chan struct{}
}

// Primary is who serves a group, as far as this node knows.
type Primary struct {
	Node string
	// Epoch is the newest of the group, whether somebody serves under it or not.
	Epoch uint64
	// Exists: there is such a group, or there may be, as long as this node does not know the newest state.
	Exists bool
	// Silent: nothing was heard of its node when something was due. Its host may be lost.
	Silent bool
	// Holder is the node that Epoch was granted to, whether it serves or not. It may be empty.
	Holder string
}

// Peer is how to reach the gate of another node.
type Peer struct {
	// Address is host:port.
	Address string
	// Pass is what that gate knows another one by.
	Pass string
	// Certificate is the SHA-256 of the one that it serves TLS with; empty: it serves plaintext.
	Certificate string
}

// Instance is a model server beside this node.
type Instance struct {
	Group string
	// Address is host:port, where it takes requests.
	Address string
	// GRPCAddress is where it takes gRPC calls, if not at Address.
	GRPCAddress string
	// TLS is what it shows a certificate for; nil: it speaks plaintext.
	TLS *tls.Config
	// RewriteHost is Settings.RewriteHost for this instance alone, except for same-origin browser requests.
	RewriteHost bool
	// Authorization returns the header that replaces a key of Settings.APIKeys. It may be nil, or return "".
	Authorization func() string
	// Capacity is how many requests it runs at once. If it is 0, the gate asks a server whose Kind, the
	// name of its preset, can tell.
	Capacity int
	Kind     string
	// Weight is its relative share of conversations with BalanceSpread. The default is 1.
	Weight float64
	// Status must not block, and may be nil.
	Status func() InstanceStatus
	// SurvivesDemotion is set if a demotion leaves its running requests alone.
	SurvivesDemotion bool
	// Lease is the epoch under which it may be given requests at this moment; false: under none.
	Lease func() (epoch uint64, ok bool)
	// Holds: the lease of an epoch is valid at this moment, also when it allows no new requests any more because
	// the instance drains.
	Holds func(epoch uint64) bool
	// AwaitLease is called when Holds is false. It waits while requests of the epoch are paused, and
	// reports whether they may continue under a valid lease. If it is nil, they never do.
	AwaitLease func(ctx context.Context, epoch uint64) bool
	// Ready: it can answer requests that only read.
	Ready func() bool
	// Available reports whether a ready instance may be given fallback requests: it is not being drained, fenced or
	// put to sleep. If it is nil, Ready decides.
	Available func() bool
	// Warmed is called after each warming request that it completed as a standby. It may be nil.
	Warmed func()
}
