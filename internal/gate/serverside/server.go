// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"context"
	"crypto/tls"
	"net/http"
	"sync/atomic"

	"golang.org/x/sync/singleflight"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/gate/aborts"
	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/traffic"
	"github.com/hastate/hastate/internal/gate/upstream"
	"github.com/hastate/hastate/internal/gate/warm"
)

// Instance is a local model server.
type Instance struct {
	// Group is the group that it belongs to.
	Group string
	// Address is the host:port for requests.
	Address string
	// GRPCAddress is the host:port for gRPC calls, if that differs.
	GRPCAddress string
	// TLS is nil if the server speaks plaintext.
	TLS *tls.Config
	// RewriteHost is proxy.Settings.RewriteHost for this instance alone, except for same-origin browser
	// requests.
	RewriteHost bool
	// Authorization returns the header that replaces a key of the gate's clients. It may be nil, or
	// return "".
	Authorization func() string
	// KeyHeader returns the name of that header. If it is nil, the name is Authorization.
	KeyHeader func() string
	// Capacity is how many requests it runs at once. If it is 0, the gate asks the server, if one
	// of its Kind can tell.
	Capacity int
	// HealthPath is the path of its health URL, if the user has chosen that.
	HealthPath string
	// Kind is the name of its preset.
	Kind string
	// Weight is its relative share of conversations with BalanceSpread. The default is 1.
	Weight float64
	// Status returns the results of its health checks. It must not block, and may be nil.
	Status func() InstanceStatus
	// Version returns NAME:VERSION of its model, for the header X-HA-Model-Version. It must not block.
	// It may be nil, or return "".
	Version func() string
	// LoadedModels returns the names of the models in its memory, and evidence.Memory.Variants. It must
	// not block. It is nil unless the server swaps its models as requests name them.
	LoadedModels func() (names []string, variants map[string]string)
	// SurvivesDemotion is set if a demotion leaves its running requests alone.
	SurvivesDemotion bool
	// Lease returns the epoch under which it may get new requests now, or false.
	Lease func() (epoch uint64, ok bool)
	// Holds reports whether the lease of an epoch is valid now, even if a drain allows no new
	// requests.
	Holds func(epoch uint64) bool
	// AwaitLease is called when Holds is false. It waits while requests of the epoch are paused,
	// and reports whether they may continue under a valid lease. If it is nil, they never do.
	AwaitLease func(ctx context.Context, epoch uint64) bool
	// Ready reports whether it can serve requests that need no lease.
	Ready func() bool
	// Available reports whether a ready instance may be given fallback requests: it is not being
	// drained, fenced or put to sleep. If it is nil, Ready decides.
	Available func() bool
	// Warmed is called after each warming request that it completed as a standby. It may be nil.
	Warmed func()
	// Turns asks it for its turn.Patterns, within a timeout of its own. It may be nil.
	Turns func(ctx context.Context) ([]string, error)
}

// InstanceStatus is what a node's health checks know about its model server.
type InstanceStatus struct {
	// Model is the server's current model version, in the form of routing.Live.Model.
	Model string
	// Failed is set if the server is down or hung.
	Failed bool
	// Isolated is set while a drill cuts its node off. Gates then move their balanced requests
	// away.
	Isolated bool
	// Running is the number of running requests that the server itself reports.
	Running int
	// Queued is the number of waiting requests that the server itself reports.
	Queued int
	// Steps grows with the engine's work. It is 0 if the server does not count that.
	Steps uint64
	// Coarse is set if Steps may stay the same while the engine works.
	Coarse bool
	// Incoming is set if a rollout is moving the group to this version.
	Incoming bool
	// Reverting is set if a rollout is rolling this version back.
	Reverting bool
	// Suspicion is why the health checks have ejected a server that has not failed.
	Suspicion evidence.Suspicion
}

// Server is the model server of a group on this node.
type Server struct {
	Instance
	gate *Gate
	// askingTurns merges concurrent calls of Turns.
	askingTurns singleflight.Group
	// tally counts requests and failures, for the error rate.
	tally tally
	// warming makes warming requests give way to those of clients.
	warming warm.Standby
	// slots admits and measures balanced requests.
	slots slots
	// aborts detects responses that the server has aborted without saying so.
	aborts *aborts.Detector

	// keepsRole is set if the node's next process takes up the server's role: see Gate.Quiesce.
	keepsRole atomic.Bool
	// keepsBalanced is the result of KeepsBalanced.
	keepsBalanced atomic.Bool

	// reportedCapacity is the capacity that the server itself reports, or 0.
	reportedCapacity atomic.Int64
	// capacityWanted starts the polling in watchCapacity.
	capacityWanted chan struct{}
	// offer is what the server last said that it can serve, or nil.
	offer atomic.Pointer[balance.Offer]
	// peers has the latest reports of the servers of its pool, or is nil.
	peers atomic.Pointer[[]balance.Server]
	// pooled is set once a gate has balanced over the server.
	pooled atomic.Bool
	// storesNothing is set if the server is known to keep no responses.
	storesNothing atomic.Bool
	// priorityOrder is nil unless the server has reported one.
	priorityOrder atomic.Pointer[kinds.PriorityOrder]

	// parts counts the reads of responses that show that the engine works.
	parts atomic.Uint64
	// responses counts the successful responses to any request.
	responses atomic.Uint64
	// badAnswers is what evidence.Work says about errors and wrong texts.
	badAnswers badAnswers
	// goodAnswers is evidence.Work.GoodAnswers.
	goodAnswers atomic.Uint64
	// lastText is when the server last gave such an answer, in Unix nanoseconds.
	lastText atomic.Int64
	// jobs is evidence.Work.Jobs.
	jobs atomic.Uint64
	// refusals is evidence.Work.Refusals.
	refusals atomic.Uint64
	// longestAnswered is evidence.Work.LongestAnswered.
	longestAnswered atomic.Int64
	// largestAnswered is the size in bytes of the largest request that has had output.
	largestAnswered atomic.Int64
	// known has the requests that are known to be good.
	known knownRequests
	// overtaken finds the requests that get no output while later ones finish.
	overtaken overtaken
	// crashes finds the request that crashes the server.
	crashes crashes
	// recent counts the server's responses, for its share of the traffic in status.
	recent traffic.Recent
}

// status returns the results of the health checks, or zero if the instance has none.
func (s *Server) status() InstanceStatus {
	if s.Status == nil {
		return InstanceStatus{}
	}
	return s.Status()
}

// key identifies the server in the table of attempts.
func (s *Server) key() attempts.Server { return attempts.Server{Group: s.Group} }

// runningAttempts returns the server's entries in the table of attempts.
func (s *Server) runningAttempts() []*exchange.Attempt { return s.gate.cfg.Attempts.At(s.key()) }

// Count counts the server's attempts by kind.
func (s *Server) Count() attempts.Count { return s.gate.cfg.Attempts.Count(s.key()) }

// Raise applies an event to the server's attempts. It does not block.
func (s *Server) Raise(event exchange.Event) exchange.Actions {
	event.SurvivesDemotion = s.SurvivesDemotion
	return s.gate.cfg.Attempts.Raise(s.key(), event)
}

// Epoch returns the lease under which the server takes new requests. s may be nil. If the group has
// a newer epoch, that was granted to another node, and the lease is over whatever this node's clock
// says.
func (s *Server) Epoch(primary routing.Primary) (uint64, bool) {
	if s == nil {
		return 0, false
	}
	epoch, ok := s.Lease()
	return epoch, ok && epoch >= primary.Epoch
}

// leaseEpoch returns the lease under which the server takes new requests, or 0.
func (s *Server) leaseEpoch() uint64 {
	if epoch, ok := s.Lease(); ok {
		return epoch
	}
	return 0
}

// AcceptsUnleased reports whether the server can take a request without a lease. s may be nil.
func (s *Server) AcceptsUnleased(asFallback bool) bool {
	if asFallback {
		return s.AcceptsFallback()
	}
	return s != nil && s.Ready()
}

// AcceptsFallback reports whether it can take one in place of the primary. s may be nil.
func (s *Server) AcceptsFallback() bool {
	return s != nil && s.Ready() && (s.Available == nil || s.Available())
}

// demoting reports whether a demotion that would end the server's requests is in progress.
func (s *Server) demoting() bool {
	return !s.SurvivesDemotion && s.Available != nil && !s.Available()
}

// authorize adds the server's own key to a request.
func (s *Server) authorize(header http.Header) {
	if s.Authorization == nil {
		return
	}
	value := s.Authorization()
	name := "Authorization"
	if s.KeyHeader != nil {
		name = s.KeyHeader()
	}
	if value != "" {
		header.Set(name, value)
	}
}

// channel returns a channel to the server for the gate's own requests.
func (s *Server) channel() upstream.Channel {
	const maxResponse = 32 << 20
	channel := upstream.Channel{
		Through: s.gate.Transports.HTTP1,
		Address: s.Address,
		Header:  http.Header{},
		Limit:   maxResponse,

		HealthPath: s.HealthPath,
	}
	s.authorize(channel.Header)
	return channel
}
