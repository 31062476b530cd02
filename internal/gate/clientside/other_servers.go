// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"context"
	"slices"

	"github.com/hastate/hastate/internal/gate/clientside/capability"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// Any server can repeat a buffered tool call, but only some can finish one that has been streamed.
// This file keeps a stream from failing for that reason.

// maxOtherProbes is how many other servers one stream may have probed.
const maxOtherProbes = 3

// mayStreamCall reports whether a streamed tool call would survive what a buffered one does. That needs
// another server that can finish it, unless only the current one could repeat it either. The caller
// holds mu.
func (r *resumable) mayStreamCall(output dialect.CallOutput) bool {
	call := r.call
	cluster := r.gate.cfg.Cluster
	if cluster.Primary(call.Group).InRollout {
		return false // the servers of the call's version may be replaced before it ends
	}
	others := slices.Concat(cluster.Members(call.Group), cluster.Standbys(call.Group))

	// Outside a pool, the stream cannot choose its server: it goes to the next primary.
	if successors := cluster.Candidates(call.Group); call.balancing == nil && len(successors) > 0 {
		others = successors[:1]
	}

	couldRepeat := call.Fallback != nil && call.Fallback.URL() != ""
	for _, node := range others {
		model := call.modelAt(node)
		isDown := routing.UnknownModel(model.Version) && model.Version != r.model.Version
		if node == r.origin || isDown {
			continue
		}
		if !r.model.Matches(model) {
			couldRepeat = true
			continue
		}

		probe := r.probeOther(node)
		switch {
		case probe == nil:
			return false
		case !probe.Finished():
			return r.request.CallObstacle(probe.Previous, output) == nil
		case probe.Failed():
			// That server would not take a buffered call either.
		case r.request.CallObstacle(probe.Support(), output) == nil:
			return true
		default:
			couldRepeat = true
		}
	}
	return !couldRepeat
}

// probeOther returns the probe of what another node's server can continue, or nil if the stream has
// started too many.
func (r *resumable) probeOther(node string) *capability.Probe {
	if probe := r.otherProbes[node]; probe != nil || len(r.otherProbes) >= maxOtherProbes {
		return probe
	}
	gate := r.gate
	dest := gate.targetAt(r.call.Group, node)
	subject := gate.probeSubject(r.call, dest, r.request, r.request.ProbeFields)
	probe := gate.probes.Forecast(subject, func() upstream.Channel { return gate.channelTo(r.call, dest) })
	if r.otherProbes == nil {
		r.otherProbes = map[string]*capability.Probe{}
	}
	r.otherProbes[node] = probe
	return probe
}

// channelTo is sideChannel for a server at which the request has no attempt. If that server's gate is
// unknown, the channel's requests fail.
func (g *Gate) channelTo(call *call, dest target) upstream.Channel {
	const withBody = false
	req, _ := call.NewRequest(context.Background(), call.out, 0, withBody) // only a body can fail
	if dest.local != nil {
		dest.local.Direct(call.Exchange, req)
	} else if peer, known := g.cfg.Cluster.Peer(dest.node); known {
		req.URL.Host = upstream.PoolName(peer, dest.node)
		req.Header.Set(protocol.HeaderPass, peer.Pass)
	}
	return g.sideChannel(dest, req)
}

// awaitServer returns the failure for a server that cannot continue the stream, after which that waits
// for another.
func (r *resumable) awaitServer(reason string) *protocol.Failure {
	r.awaitsServer = true
	return protocol.Unavailable(reason)
}

// modelMayReturn reports whether a member of the pool has the stream's model, or whether its first
// server is down, and may come back with it.
func (r *resumable) modelMayReturn() bool {
	call := r.call
	if call.balancing == nil {
		return false
	}
	originIsDown := r.origin != "" && routing.UnknownModel(call.modelAt(r.origin).Version)
	return originIsDown || r.gate.pools[call.Group].HasModel(r.model, call.Info.ModelName)
}
