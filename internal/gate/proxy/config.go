// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"net/netip"
	"runtime/debug"
	"slices"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/gate/traffic"
	"github.com/hastate/hastate/internal/gate/vip"
)

// Settings are what an operator chooses. The zero value is one group, the default limits and no
// access log.
type Settings struct {
	// Group is for requests that name none and match no route. The default is the group of the only
	// local instance, or else the default group.
	Group string
	// Routes select the group of a request that names none. The first match wins.
	Routes []Route
	// Groups lists the groups that have the base URL /m/NAME/, each with its own requests. NAME is
	// the group, or a model name of its routes.
	Groups map[string]GroupPaths
	// Resume is the mode for requests that match no route, and for routes that set none.
	Resume resume.Mode
	// InferenceResume is the mode of balanced routes and of inference servers, unless Resume or the
	// route sets one. The default is resume.Auto.
	InferenceResume resume.Mode
	// StreamText makes routes with resume.Always deliver plain text at once, even if no server could
	// continue it. They then buffer only tool calls and constrained output.
	StreamText bool
	// Warm is Route.Warm for the default route: requests that match no route. Routes do not inherit
	// it.
	Warm bool
	// Balance is that of the default route.
	Balance Balance
	// Fallback is that of the default route. Routes do not inherit it.
	Fallback *Fallback
	// Clients are the client limits of the default route. Routes do not inherit them.
	Clients *ClientLimits
	// StoreResponses is that of the default route.
	StoreResponses bool
	// Responses bounds the stored responses of all routes.
	Responses ResponseLimits
	// Protect turns on Route.Protect for every route.
	Protect bool
	// ProtectInference turns it on for the requests to inference servers, unless their applications
	// choose their own paths.
	ProtectInference bool
	// AllowPaths are more requests that protected routes pass, as "[METHOD:]/path". In the path, *
	// is one segment and a final ** is one or more.
	AllowPaths []string
	// DenyPaths are requests that protected routes refuse in any case, written like AllowPaths.
	DenyPaths []string
	// APIKeys are the keys that clients need on every route. If it is nil, the model server gets
	// their credentials.
	APIKeys *APIKeys
	// IgnoreGroupHeader ignores X-HA-Group from clients, so that only the routes select a group.
	IgnoreGroupHeader bool
	// Warming bounds the warming of all routes.
	Warming Warming
	// TrustedProxies are the load balancers whose Forwarded and X-Forwarded-* headers are kept.
	// If any are listed, those headers are dropped from all other clients.
	TrustedProxies []netip.Prefix
	// RewriteHost sends the model server its own address as Host. The client's Host is in
	// X-Forwarded-Host.
	RewriteHost bool
	// Limits bound what all clients together can make the gate do.
	Limits Limits
	// AccessLog writes a line for each request.
	AccessLog bool
	// TLS turns on TLS, unless it is nil. It needs a certificate in Certificates.
	TLS *tls.Config `json:"-"`
	// Tracer adds spans to the traces of clients. It may be nil.
	Tracer trace.Tracer
}

// Route directs requests to a group. An empty field matches everything.
type Route struct {
	// Host is the name that the client asked for, without a port; "*.example.org" is any name
	// below.
	Host string
	// Path is a prefix of whole segments: /chat matches /chat and /chat/x.
	Path string
	// Model is the model that the request names; a final * matches any rest. A request that names
	// none prefers a route without Model, and then one to Settings.Group.
	Model string
	// ServedModel is the name that the server gets in place of a model that it does not list, which
	// is then an alias. The response has the client's name. If it is empty, the request is not
	// changed.
	ServedModel string
	// Group is that of Settings if empty.
	Group string
	// StripPath removes Path before the request is forwarded.
	StripPath bool
	// Standbys sends the requests, which must only read, to the ready standbys in turn.
	Standbys bool
	// Balance distributes stateless inference over all ready servers.
	Balance Balance
	// Resume says how running inference requests survive the loss of their server.
	Resume resume.Mode
	// Warm sends the prompts that the primary has served to its likely successor, to fill that
	// standby's prefix cache. It applies only to servers that are known text generation engines.
	Warm bool
	// Fallback serves stateless inference while the primary cannot. If it is nil, requests wait for
	// a primary.
	Fallback *Fallback
	// Clients are the limits of each client, or nil for none.
	Clients *ClientLimits
	// StoreResponses keeps the prompts and outputs of /v1/responses in the cluster, for
	// previous_response_id.
	StoreResponses bool
	// Protect passes only inference requests. Others, such as a server's sleep, load and delete
	// endpoints, get 403.
	Protect bool
}

// GroupPaths are the requests that a group's servers have besides the known APIs, written like
// Settings.AllowPaths. They lead to that group, and pass its protected routes.
type GroupPaths struct {
	// Paths go to the primary, and run once.
	Paths []string
	// Stateless may go to any server of a balanced route, and run again if their server is lost.
	Stateless []string
}

// Balance says how a route distributes stateless inference over the primary and the ready standbys
// with its model version, or with either version of a rollout. These requests need no lease, and
// may run twice. Empty turns it off.
type Balance string

const (
	// BalanceSpread keeps each conversation on one server, unless that one is full.
	BalanceSpread Balance = exchange.BalanceSpread
	// BalanceSpill fills the servers in priority order.
	BalanceSpill Balance = exchange.BalanceSpill
)

// The values of Fallback.Targets other than a URL.
const (
	// FallbackStandby is a ready standby with the primary's model.
	FallbackStandby = exchange.FallbackStandby
	// FallbackLocal is this node's own healthy instance, while there is no quorum.
	FallbackLocal = exchange.FallbackLocal
)

// Fallback says who serves a route's stateless inference requests while the primary cannot.
type Fallback = exchange.Fallback

// ClientLimits bound what each client may do on a route. Each gate counts for itself. Zero fields
// set no limit, but a client always gets only a fair share of Limits.Held. Routes that point to the
// same ClientLimits share their counts.
type ClientLimits struct {
	// Key identifies a client: "address" (the default), "api-key" or "header:NAME". A request
	// without the key or header is identified by its address, which Settings.TrustedProxies may
	// supply. With Settings.APIKeys, the default and "api-key" are the name of the key.
	Key string
	// Rate is a number of requests per period, such as "100/s" or "5/day". Health checks, model
	// lists and CORS preflights do not count.
	Rate string
	// Burst is how many requests may come at once. The default is the number in Rate.
	Burst int
	// Concurrent limits the requests in progress, including held ones.
	Concurrent int
	// BodyBytes limits the size of a request body.
	BodyBytes int64
}

// ResponseLimits bound what routes with StoreResponses keep. Zero fields use the defaults.
type ResponseLimits struct {
	// TTL is how long a chain of responses is kept after its last change. The default is 30 days.
	TTL time.Duration
	// Quota is the number of bytes for each API key. The default is 1 GiB.
	Quota int64
}

// Warming bounds the warming of standbys. Zero fields use the defaults.
type Warming struct {
	// MinBytes is the size of the smallest request worth sending. The default is 2 KiB.
	MinBytes int64
	// QueueBytes bounds the total size of waiting prompts. The default is 32 MiB, and at most a
	// quarter of Limits.KeptBytes.
	QueueBytes int64
	// Queue bounds the number of waiting prompts. The default is 256.
	Queue int
	// Concurrency is how many warming requests run at once. The default is 1.
	Concurrency int
}

// Limits bound what clients can make a gate do. Zero fields are those of DefaultLimits, except that
// Requests and KeptBytes are lower if the Go runtime's memory limit (GOMEMLIMIT) calls for that.
type Limits struct {
	// Requests limits those in progress, including held ones.
	Requests int
	// Held is how many requests may wait for a primary at once. It also bounds the queue of each
	// balanced group.
	Held int
	// HoldTime is how long a request may wait for a primary. In the queue of a balanced group, it
	// waits without a time limit. If it is zero, the default is extended while a node restarts the server.
	HoldTime time.Duration
	// KeptBytes is the memory for all buffered requests and output, with their copies.
	KeptBytes int64
	// KeptBody is the largest body that is buffered in memory for a retry or a hedge.
	KeptBody int64
	// SpoolBytes is the disk space for all uploads that do not fit in memory.
	SpoolBytes int64
	// SpoolBody is the largest upload that is kept on disk. A longer one is sent once.
	SpoolBody int64
	// HeaderBytes bounds the size of a request's headers.
	HeaderBytes int
	// HeaderTime is how long a client may take to send them.
	HeaderTime time.Duration
	// Slow is how long a client may stall its upload, or read nothing of its response. A pause of
	// the server does not count.
	Slow time.Duration
	// Idle is how long a connection without requests is kept.
	Idle time.Duration
}

// DefaultLimits are used for zero fields. HoldTime is longer than a switchover's default drain
// timeout.
var DefaultLimits = Limits{
	Requests:    16384,
	Held:        4096,
	HoldTime:    30 * time.Second,
	KeptBytes:   512 << 20,
	KeptBody:    32 << 20,
	SpoolBytes:  16 << 30,
	SpoolBody:   1 << 30,
	HeaderBytes: 64 << 10,
	HeaderTime:  10 * time.Second,
	Slow:        time.Minute,
	Idle:        2 * time.Minute,
}

// requestMemory is about what a streamed request needs outside KeptBytes: connections, stacks and
// copy buffers.
const requestMemory = 128 << 10

// withDefaults fills zero fields for this process's memory limit.
func (l Limits) withDefaults() Limits { return l.within(memoryLimit()) }

// memoryLimit returns that of this process.
func memoryLimit() int64 {
	return debug.SetMemoryLimit(-1) // a negative value only reads the limit
}

// mostKeptBytes returns the buffers' share of a process's memory.
func mostKeptBytes(memory int64) int64 { return memory / 4 }

// within fills zero fields for a process with that much memory. Buffers may use a quarter of it,
// and requests a third. The rest is for the node's state and for garbage.
func (l Limits) within(memory int64) Limits {
	defaults := DefaultLimits
	defaults.KeptBytes = min(defaults.KeptBytes, mostKeptBytes(memory))
	defaults.Requests = int(min(int64(defaults.Requests), memory/3/requestMemory))

	l.Requests = cmp.Or(l.Requests, defaults.Requests)
	l.Held = cmp.Or(l.Held, defaults.Held)
	l.HoldTime = cmp.Or(l.HoldTime, defaults.HoldTime)
	l.KeptBytes = cmp.Or(l.KeptBytes, defaults.KeptBytes)
	l.KeptBody = cmp.Or(l.KeptBody, defaults.KeptBody)
	l.SpoolBytes = cmp.Or(l.SpoolBytes, defaults.SpoolBytes)
	l.SpoolBody = cmp.Or(l.SpoolBody, defaults.SpoolBody)
	l.HeaderBytes = cmp.Or(l.HeaderBytes, defaults.HeaderBytes)
	l.HeaderTime = cmp.Or(l.HeaderTime, defaults.HeaderTime)
	l.Slow = cmp.Or(l.Slow, defaults.Slow)
	l.Idle = cmp.Or(l.Idle, defaults.Idle)
	return l
}

// StoresResponses reports whether any route stores responses, and so needs Config.Client.
func (s *Settings) StoresResponses() bool {
	return slices.ContainsFunc(s.allRoutes(), func(route Route) bool { return route.StoreResponses })
}

// Config is what a Gate needs. Only Node and Cluster are required.
type Config struct {
	Settings
	// Client is where routes store responses. It may be nil if none does.
	Client *client.Client
	// Node is the ID of this node.
	Node string
	// Live is what this node knows about the others.
	routing.Live
	// Instances are the local model servers, at most one per group.
	Instances []serverside.Instance
	// SpoolDir takes the temporary files of uploads if neither $TMPDIR nor /var/tmp can. It may be
	// empty.
	SpoolDir string
	// Logger may be nil.
	Logger *slog.Logger
	// ClusterID returns a value that all gates share and their clients do not know, or "" until
	// there is one. With APIKeys, it signs the IDs of responses that a model server stores. If it
	// is nil, such an ID is valid only at the gate that returned it.
	ClusterID func() string
	// Traffic receives the outcomes of requests. Package node sets it; it may be nil.
	Traffic *traffic.Meter
	// VirtualAddress follows the connections to an address that keepalived moves. Package node sets
	// it; it may be nil.
	VirtualAddress *vip.Address
	// Revoked reports whether the certificate of an application gate is revoked. It must not block,
	// and may be nil.
	Revoked func(certificateID string) bool
	// KeyRemoved reports whether a key of APIKeys must be refused all the same. Package node sets
	// it; it may be nil.
	KeyRemoved func(ctx context.Context, key string) bool
	// Outdated reports whether the other gates have newer settings or keys. Package node sets it; it
	// may be nil.
	Outdated func(ctx context.Context) bool
	// app is set in the gates of an AppGate.
	app *AppGate
	// connections limits those of clients in tests. 0 is the default.
	connections int
	// lastCall replaces downstream.LastCall unless it is 0. Only tests and Retire set it.
	lastCall time.Duration
}
