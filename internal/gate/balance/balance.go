// SPDX-License-Identifier: Apache-2.0

// Package balance orders model servers for a request. The order depends only on the request and on
// what the servers' gates report, so all gates agree without sharing state.
package balance

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"math"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/engine/kinds"
)

const (
	// overload is how far a server may exceed its share of the load when all are full.
	overload = 1.25
	// slack is how many more requests than that make a server of unknown capacity full.
	slack = 4
	// doubtFactor is how many times its load a doubtful server counts as having, with the new request.
	doubtFactor = 4
)

// The penalties divide the weight of a degraded server. The rest of its traffic shows when it
// recovers.
const (
	// slowPenalty is the least for a slow server. One that is very slow gets twice its slowdown.
	slowPenalty = 8
	// failingPenalty is for a server that fails its requests.
	failingPenalty = 32
)

// Report is what a gate says about its model server. Gates exchange it as JSON.
type Report struct {
	// Accepting is set if the server takes new requests, and Draining if running ones should move.
	Accepting bool `json:"accepting"`
	Draining  bool `json:"draining"`
	// Running counts the requests from all gates. Capacity is 0 if it is unknown.
	Running  int     `json:"running"`
	Capacity int     `json:"capacity"`
	Weight   float64 `json:"weight"`
	// Window is how many requests it takes before further ones wait at their gates, or 0 if that is
	// unknown. Own counts the requests of the gate that asked, and Others the other gates that have
	// some.
	Window int `json:"window"`
	Own    int `json:"own"`
	Others int `json:"others"`
	// OtherClients counts the clients that wait at those gates, and at least one for each.
	OtherClients int `json:"other_clients,omitempty"`
	// Learned is set if Window is an estimate, which then applies only while clients compete.
	// Shared is set if another gate than the one that asked has sent requests lately. Mixed is set
	// if it has no Window because requests may be waiting for an adapter. Stalled is set while the
	// engine makes no progress.
	Learned bool `json:"learned,omitempty"`
	Shared  bool `json:"shared,omitempty"`
	Mixed   bool `json:"mixed,omitempty"`
	Stalled bool `json:"stalled,omitempty"`
	// Doubtful is set if new requests are better off at another server.
	Doubtful bool `json:"doubtful,omitempty"`
	// LongestAnswered is the longest wait that has ever ended well on its model, or 0.
	LongestAnswered time.Duration `json:"longest_answered_ns,omitempty"`
	// LargestAnswered is the size of the largest request that it has answered without a stall.
	LargestAnswered int64 `json:"largest_answered,omitempty"`
	// Causes are the requests that the stalled server may be working on.
	Causes Causes `json:"causes,omitempty"`
	// Overtaken are the requests that get no output while later ones finish.
	Overtaken Causes `json:"overtaken,omitempty"`
	// Unreliable is evidence.Suspicion.Unreliable.
	Unreliable string `json:"unreliable,omitempty"`
	// Wrong is set if the server is ejected for its errors, its answers or its speed.
	Wrong bool `json:"wrong,omitempty"`
	// Slowed is set if that is only for its speed.
	Slowed bool `json:"slowed,omitempty"`
	// Failing is set if nearly all of its requests fail.
	Failing bool `json:"failing"`
	// Slowdown is evidence.Suspicion.Slowdown.
	Slowdown float64 `json:"slowdown,omitempty"`
	// StoresNothing is set if the server is known to ignore "store" in Responses requests.
	StoresNothing bool `json:"stores_nothing"`
	// Incoming is set if a rollout is moving the group to this server's version.
	Incoming bool `json:"incoming,omitempty"`
	// PriorityOrder is nil unless the server has reported one.
	PriorityOrder *kinds.PriorityOrder `json:"priority_order,omitempty"`
	// Queued estimates how many of the Running requests wait at the server.
	Queued int `json:"queued,omitempty"`
	// PeakRunning is Window.PeakRunning. It is 0 for a server without gauges.
	PeakRunning int `json:"most_seated,omitempty"`
	// Slots is Window.Slots.
	Slots int `json:"seats,omitempty"`
	// Unlimited counts the requests that came while no Window applied, or only a guessed one. That
	// includes those from before a reload, which are not in Running.
	Unlimited int `json:"unlimited,omitempty"`
	Offer
	Pace
}

// Assumed returns the report of a server that has not been polled yet.
func Assumed() Report {
	return Report{Accepting: true, Weight: 1, Window: initialWindow, Learned: true}
}

// ChangedFrom reports whether r differs from an earlier report in more than what varies with the
// load. A window counts only while it grows fast, as in a slow start.
func (r Report) ChangedFrom(old Report) bool {
	return r.Accepting != old.Accepting ||
		r.Draining != old.Draining ||
		r.Weight != old.Weight ||
		r.Incoming != old.Incoming ||
		r.StoresNothing != old.StoresNothing ||
		r.Doubtful != old.Doubtful ||
		r.Stalled != old.Stalled ||
		r.Wrong != old.Wrong ||
		r.Overtaken != old.Overtaken ||
		r.Offer != old.Offer ||
		r.Window > old.Window+old.Window/4+1
}

// Server is a server that accepts requests.
type Server struct {
	Node string
	Report
}

// penalty is what divides the server's weight, by the verdict of its health checks.
func (r Report) penalty() float64 {
	switch {
	case r.Failing:
		return failingPenalty
	case r.Slowdown > 0:
		return max(slowPenalty, 2*r.Slowdown)
	}
	return 1
}

func (r Report) isDegraded() bool { return r.penalty() > 1 }

func (r Report) penalized(value float64) float64 { return value / r.penalty() }

// Key identifies a conversation.
type Key = [sha256.Size]byte

// Spread sorts servers by weighted rendezvous hashing. Removing one keeps the order of the others.
func Spread(servers []Server, key Key) { slices.SortFunc(servers, byPreference(servers, key)) }

// First returns the server that Spread would put first. There must be one.
func First(servers []Server, key Key) Server {
	return slices.MinFunc(servers, byPreference(servers, key))
}

func byPreference(servers []Server, key Key) func(a, b Server) int {
	scores := make(map[string]float64, len(servers))
	for _, s := range servers {
		sum := sha256.Sum256(append(key[:], s.Node...))
		uniform := (float64(binary.BigEndian.Uint32(sum[:])) + 0.5) / (1 << 32)
		scores[s.Node] = -math.Log(uniform) / s.penalized(s.Weight)
	}
	return func(a, b Server) int { return cmp.Compare(scores[a.Node], scores[b.Node]) }
}

// Even sorts servers by their load relative to their share, and keeps the order of equals. A
// degraded server, which may fail at once and never be busy, stays first if it is, and otherwise
// comes last.
func Even(servers []Server) {
	if len(servers) == 0 || servers[0].isDegraded() {
		return
	}
	bySize := !slices.ContainsFunc(servers, func(s Server) bool { return s.Window == 0 })
	load := func(s Server) float64 {
		if s.isDegraded() {
			return math.Inf(1)
		}
		running := float64(s.Running)
		if s.Doubtful {
			running = doubtFactor * (running + 1)
		}
		if bySize {
			return running / float64(s.Window)
		}
		return running / s.Weight
	}
	slices.SortStableFunc(servers, func(a, b Server) int { return cmp.Compare(load(a), load(b)) })
}

// Spill keeps the order of servers, but puts the degraded ones last.
func Spill(servers []Server) {
	slices.SortStableFunc(servers, func(a, b Server) int { return cmp.Compare(a.penalty(), b.penalty()) })
}

// share is the part of the servers' load that s should have: by capacity if all are known, or else
// by weight.
func share(servers []Server, s Server) float64 {
	size := func(s Server) float64 { return s.penalized(float64(s.Capacity)) }
	if !capacitiesKnown(servers) {
		size = func(s Server) float64 { return s.penalized(s.Weight) }
	}
	total := 0.0
	load := 0.0
	for _, other := range servers {
		load += float64(other.Running)
		total += size(other)
	}
	return load * size(s) / total
}

func capacitiesKnown(servers []Server) bool {
	return !slices.ContainsFunc(servers, func(s Server) bool { return s.Capacity == 0 })
}

// AnyMixed reports whether one of the servers is Mixed. Then no window applies, or that server
// would get all waiting requests.
func AnyMixed(servers []Server) bool {
	return slices.ContainsFunc(servers, func(s Server) bool { return s.Mixed })
}

// AnyShared reports whether another gate has sent requests to one of the servers lately.
func AnyShared(servers []Server) bool {
	return slices.ContainsFunc(servers, func(s Server) bool { return s.Shared })
}

// Load is the number of requests on all servers.
func Load(servers []Server) (n int) {
	for _, s := range servers {
		n += s.Running
	}
	return n
}

// Limit is the number of requests at which s is full on a route that spreads.
func Limit(servers []Server, s Server) int {
	fairShare := share(servers, s)
	// With adapters, a queue may or may not mean that the server is full. A cached prompt is not
	// worth that risk while another server has less to do.
	if s.Mixed && s.Queued > 0 {
		return int(fairShare) + 1
	}

	limit := cmp.Or(s.Capacity, int(overload*fairShare)+slack)
	if s.Slots > 0 {
		return min(limit, max(s.Slots, int(fairShare)+1))
	}
	return limit
}

// Queue returns the server at which a request waits when all are full and have no Window: the
// conversation's first choice among those that are not far above their share.
func Queue(servers []Server, key Key) Server {
	servers = slices.Clone(servers)
	Spread(servers, key)
	return servers[max(0, slices.IndexFunc(servers, func(s Server) bool {
		return float64(s.Running) <= overload*share(servers, s)
	}))]
}

// Reserve returns the largest server and the capacity that is left without it, or false if that is
// unknown.
func Reserve(servers []Server) (largest string, left int, ok bool) {
	if len(servers) < 2 || !capacitiesKnown(servers) {
		return "", 0, false
	}
	// A long prompt makes requests queue for a moment, and the capacity then looks small.
	usual := func(s Server) int { return max(s.Capacity, s.PeakRunning) }
	for _, s := range servers {
		left += usual(s)
	}
	s := slices.MaxFunc(servers, func(a, b Server) int { return usual(a) - usual(b) })
	return s.Node, left - usual(s), true
}

// Index returns the position of a node among the servers, or -1.
func Index(servers []Server, node string) int {
	return slices.IndexFunc(servers, func(s Server) bool { return s.Node == node })
}
