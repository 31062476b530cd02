// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"log/slog"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/jobs"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/traffic"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// Config is one gate's settings and shared state.
type Config struct {
	// Node is the name of this gate's node.
	Node    string
	Cluster *routing.View
	// Peers has the connections to other gates.
	Peers *upstream.Peers
	Log   *slog.Logger
	// Routes has the policy of each route.
	Routes         []Policy
	Limits         Limits
	TrustedProxies []netip.Prefix
	// StreamText is proxy.Settings.StreamText.
	StreamText bool
	// HasKeys is set if clients need API keys.
	HasKeys bool
	// IsApp is set in an application gate.
	IsApp bool
	// Cooldown is the pause before a request returns to a server that it has lost. Only tests
	// change the default.
	Cooldown time.Duration
	// ProbeTimeout replaces the timeouts of probes and polls in tests. Otherwise it is 0.
	ProbeTimeout time.Duration
	// Traffic has the metrics of requests. The gates of an application gate share it.
	Traffic *traffic.Meter
	// Rejections counts refused requests by group and reason.
	Rejections *traffic.Metric

	// Attempts has all running attempts, at local servers or at other gates.
	Attempts Table
	// Kept counts the bytes in memory, against Limits.KeptBytes.
	Kept atomic.Int64
	// Pacer keeps a burst of requests from starving the rest of the process.
	Pacer Pacer
	// Jobs has the owners of the jobs at the local servers.
	Jobs *jobs.Owners
	// Suspects has the requests that were running when a model server crashed.
	Suspects attempts.Suspects
	// HealthChecks lets concurrent requests share a health check of a server.
	HealthChecks singleflight.Group
	// Stopping is set once other gates may no longer reach this one.
	Stopping atomic.Bool
	// Replaced is set once an application gate has newer settings.
	Replaced atomic.Bool
}

// Limits are those of proxy.Limits that the halves need.
type Limits struct {
	// Held is how many requests may wait for a primary, and how many in the queue of each pool.
	Held int
	// HoldTime is how long a request may wait without a server.
	HoldTime time.Duration
	// HoldTimeIsSet reports whether the user has chosen it.
	HoldTimeIsSet bool
	// KeptBytes is how much the gate may buffer for all requests.
	KeptBytes int64
	// KeptBody is the size of the largest body that the gate buffers.
	KeptBody int64
}

// Policy is the part of a proxy.Route that the halves act on.
type Policy struct {
	Group string
	// Balance is BalanceSpread, BalanceSpill, or empty if the route has no pool.
	Balance string
	Resume  resume.Mode
	// Fallback is nil if the route has none.
	Fallback *Fallback
	// Standbys sends the first attempt of a request to a standby.
	Standbys bool
	// Warm lets requests warm the caches of the standbys.
	Warm bool
	// Protect passes only inference requests, and turns on Exchange.CheckServerKey.
	Protect bool
}

// The values of Policy.Balance.
const (
	BalanceSpread = "spread"
	BalanceSpill  = "spill"
)

// The kinds of fallback targets.
const (
	FallbackStandby = "standby"
	FallbackLocal   = "local"
	// FallbackURL stands for a URL in headers and metrics. Fallback.Targets has the URL itself.
	FallbackURL = "url"
)

// Fallback says who serves a route's stateless inference requests while the primary cannot. It
// gives up the guarantee that one server serves at a time, and such a request may run twice.
type Fallback struct {
	// Targets are tried in order: FallbackStandby, FallbackLocal, and last the base URL of another
	// server.
	Targets []string
	// Authorization returns the Authorization header for the URL. If it is nil, none is sent.
	Authorization func() string `json:"-"`
	// Model replaces the model name in requests to the URL, unless it is empty.
	Model string
}

// URL returns the URL among the targets, or "". f may be nil.
func (f *Fallback) URL() string {
	if f == nil || len(f.Targets) == 0 {
		return ""
	}
	last := f.Targets[len(f.Targets)-1]
	if !strings.Contains(last, "://") {
		return ""
	}
	return last
}
