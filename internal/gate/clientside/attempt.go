// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"context"
	"net/http"
	"strconv"
	"time"

	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// try makes one attempt at a target. If it returns a failure, the attempt has ended.
func (g *Gate) try(call *call, dest target, out *http.Request) (*http.Response, *protocol.Failure) {
	ctx, failure := call.beginAttempt(out.Context(), dest, out.Method)
	if failure != nil {
		call.End()
		return nil, failure
	}

	call.balancing.NoteAttempt()
	res, failure := g.runAttempt(ctx, call, dest, out)
	if failure == nil {
		return res, nil
	}

	if dest.fallback != "" {
		g.countFallback(call, dest, "failed")
	}
	failure, byServer := call.Explain(ctx, failure)
	call.visit.Failed(failure, byServer)
	call.End()
	return nil, call.followConfinement(failure)
}

// runAttempt sends the request of an attempt that has begun, and checks and accepts the response.
func (g *Gate) runAttempt(
	ctx context.Context,
	call *call,
	dest target,
	out *http.Request,
) (*http.Response, *protocol.Failure) {
	if dest.isURL() {
		// The URL must get no trace headers, so they go to a request that is never sent.
		unsent := &http.Request{Method: out.Method, Header: http.Header{}}
		call.Spans.BeginAttempt(dest.name(g.cfg.Node), 0, unsent)
		if g.cfg.IsApp {
			return g.relayFallback(ctx, call, dest, out)
		}
		res, failure := g.fallbackURLs.Send(ctx, call.Exchange, out)
		if failure != nil {
			return nil, failure
		}
		return res, g.accept(ctx, call, dest, res, nil)
	}

	req, failure := g.buildRequest(ctx, call, dest, out)
	if failure != nil {
		return nil, failure
	}
	call.Spans.BeginAttempt(dest.name(g.cfg.Node), dest.epoch, req)
	defer call.attempt.EndWait() // send begins the wait
	res, failure := g.send(call, dest, req)
	if failure != nil {
		return nil, failure
	}

	// A hedge stops here, and keeps the response. The client's call checks it if it adopts
	// it.
	if call.isHedge() {
		return res, call.prefetch(req, res)
	}

	stream, failure := g.checkResponse(ctx, call, dest, res)
	if failure != nil {
		_ = res.Body.Close()
		return nil, failure
	}
	return res, g.accept(ctx, call, dest, res, stream)
}

// checkResponse returns a failure if a response must not go to the client. Otherwise it returns the
// resumable stream that the response starts or continues, or nil.
func (g *Gate) checkResponse(
	ctx context.Context,
	call *call,
	dest target,
	res *http.Response,
) (*resumable, *protocol.Failure) {
	if failure := g.screenResponse(call, dest, res); failure != nil {
		return nil, failure
	}
	if failure := call.visit.CheckLease(ctx); failure != nil {
		return nil, failure
	}
	return g.streamOf(call, dest, res)
}

// buildRequest returns the request of an attempt at the local server or at another gate.
func (g *Gate) buildRequest(
	ctx context.Context,
	call *call,
	dest target,
	out *http.Request,
) (*http.Request, *protocol.Failure) {
	// A stream that is being resumed supplies its own body in beforeSend.
	withBody := !call.resuming()
	req, failure := call.NewRequest(ctx, out, dest.epoch, withBody)
	if failure != nil {
		return nil, failure
	}
	if dest.local != nil {
		call.visit.Address(req)
		return req, nil
	}

	peer, known := g.cfg.Cluster.Peer(dest.node)
	if !known {
		return nil, protocol.Unavailable("the gate of node " + dest.node + " is not known: start it with --gate-listen")
	}
	req.URL.Host = upstream.PoolName(peer, dest.node)
	req.Header.Set(protocol.HeaderPass, peer.Pass)
	g.setGateHeaders(req.Header, call, dest)

	// A body that may be too long to keep is not sent until the other gate takes the request.
	// That gate then does not wait for the body's end either.
	unknownLength := out.ContentLength < 0 && !call.GRPC
	if out.ContentLength > g.cfg.Limits.KeptBody || unknownLength || call.MayAwaitResponse() {
		req.Header.Set("Expect", "100-continue")
	}
	return req, nil
}

// setGateHeaders adds the headers that tell another gate how to treat an attempt.
func (g *Gate) setGateHeaders(header http.Header, call *call, dest target) {
	if dest.balanced {
		header.Set(protocol.HeaderBalance, call.balancing.Encode(g.cfg.Node))
	}
	if dest.fallback != "" {
		header.Set(protocol.HeaderFallback, dest.fallback)
	}

	// A drain asks this gate, the origin, to move the stream.
	if call.resendAllowed && call.Info.Generates {
		header.Set(protocol.HeaderOrigin, g.cfg.Node)
	}

	// The other gate may cancel such an attempt, expecting that this gate sends the request again.
	// Tell it if that would not happen.
	retryExpected := call.resendAllowed || dest.balanced
	if retryExpected && (call.lastTry || !call.canSendElsewhere()) {
		header.Set(protocol.HeaderLastTry, "1")
	}

	if call.Warm {
		header.Set(protocol.HeaderWarm, "1")
	}
	if call.RewriteHost {
		header.Set(protocol.HeaderRewriteHost, "1")
	}
}

// send returns a model server's response to the request of an attempt.
func (g *Gate) send(call *call, dest target, req *http.Request) (*http.Response, *protocol.Failure) {
	if dest.local == nil {
		if err := g.checkPeer(req.Context(), call.attempt, dest); err != nil {
			return nil, upstream.Failure(err)
		}
	}
	call.attempt.BeginWait(time.Now())
	if failure := g.prepareTurn(call, dest, req); failure != nil {
		return nil, failure
	}
	if failure := g.beforeSend(call, dest, req); failure != nil {
		return nil, failure
	}

	// A hedge may have sent the same request already.
	if res := call.takePrefetched(req); res != nil {
		return res, nil
	}

	g.parseAhead(call)
	if dest.local != nil {
		return call.visit.Send(req)
	}
	return g.sendToGate(call, dest.node, req)
}

// beforeSend runs the last checks of an attempt. For a stream that is being resumed, it also gives
// req its body.
func (g *Gate) beforeSend(call *call, dest target, req *http.Request) *protocol.Failure {
	if dest.local == nil && call.Digest != "" {
		digest := protocol.Digest{ID: call.Digest, Moved: call.Moved(), Lost: call.Lost(), GotError: call.GotError()}
		req.Header.Set(protocol.HeaderDigest, digest.Encode())
	}

	// The gate may not have known the kind of server when it admitted the request.
	if failure := call.CheckPath(); failure != nil {
		return failure
	}

	// A server that has failed this request must pass a health check before it gets it again.
	failedInPool := dest.balanced && !call.alternatives.failed[dest].IsZero()
	lostIt := call.lastLostNode == dest.name(g.cfg.Node)
	hasResponded := call.prefetched != nil
	if (failedInPool || lostIt) && !hasResponded {
		health := g.sideChannel(dest, req).Health(req.Context())

		// A server that blocks while it works misses the check. The pool knows whether it hangs.
		timedOut := health == http.StatusGatewayTimeout
		if timedOut && lostIt && dest.balanced && g.pools[call.Group].Accepts(dest.name(g.cfg.Node)) {
			call.extendHold()
		}
		mayBeBusy := timedOut && !lostIt
		if health >= http.StatusInternalServerError && !mayBeBusy {
			return failedCheck(health)
		}
	}

	if call.resuming() {
		return g.prepareContinuation(call, dest, req)
	}
	return call.CheckServerKey(req, func(req *http.Request) upstream.Channel { return g.sideChannel(dest, req) })
}

// failedCheck returns the failure for the status of a health check, as upstream.Channel.Health gives it.
func failedCheck(health int) *protocol.Failure {
	if health != http.StatusBadGateway && health != http.StatusGatewayTimeout {
		return protocol.Unavailable("the model server's engine has failed")
	}
	return protocol.Unavailable("the model server cannot be reached")
}

// sendToGate sends a request to the gate of another node. It returns the response of the model
// server there, or the failure that the gate reports in its place.
func (g *Gate) sendToGate(call *call, node string, req *http.Request) (*http.Response, *protocol.Failure) {
	// An application gate says how many of the input tokens are output of an earlier server.
	if g.cfg.IsApp {
		req.Header.Set(protocol.HeaderPrefilled, strconv.Itoa(call.stream.prefilled()))
	}
	res, err := g.cfg.Peers.Forward(req, call.GRPC)
	if err != nil {
		return nil, upstream.Failure(err)
	}
	fromModelServer := res.Header.Get(protocol.HeaderOutcome) == ""
	if fromModelServer {
		return res, exchange.CheckStatus(req, res)
	}

	// The gate reports a failure, in headers without a body.
	_ = res.Body.Close()
	failure := protocol.ReadFailure(res.Header)
	switch {
	case failure.Kind == protocol.KindOverloaded && !call.resuming():
		// Another server's gate may have room. More attempts than that would only add to the load.
		if call.wasShed {
			failure = protocol.Overloaded("the gate of node " + node)
		}
		call.wasShed = true
	case failure.Kind == protocol.KindPrimaryOnly:
		// That member's routes differ from this gate's, as while the settings change.
		call.primaryOnly = true
	}

	// A refused pass may mean that the connection leads to the wrong node, so it must not be
	// reused. The other gate closes it only for a member, and otherwise this gate closes its connections.
	if failure.Refusal == protocol.RefusedPass && !res.Close {
		g.cfg.Peers.Close()
	}
	return nil, failure
}

// accept makes a response the client's, unless its attempt was canceled. stream is the resumable
// stream that the response starts or continues. If it is nil, no other attempt can follow.
func (g *Gate) accept(
	ctx context.Context,
	call *call,
	dest target,
	res *http.Response,
	stream *resumable,
) *protocol.Failure {
	if err := call.commitResponse(stream); err != nil {
		_ = res.Body.Close()
		return upstream.Failure(err)
	}
	call.servedBy = dest
	call.servedVisit = call.visit

	// Read the other gate's headers before Accept removes them.
	call.Result.RefusedByMember = refusedByMember(dest, res)
	call.Result.MemberReason = res.Header.Get(protocol.HeaderReason)
	load := res.Header.Get(protocol.HeaderLoad)
	if dest.local != nil {
		call.visit.Accept(ctx, res)
	} else {
		call.Accept(ctx, call.attempt, dest.name(g.cfg.Node), res)
		if dest.balanced {
			call.balancing.NoteLoad(dest.node, load)
		}
	}

	call.screenStream(dest, res, stream)

	// Record what kind of target has served.
	call.Result.Fallback = dest.fallback
	switch {
	case dest.fallback != "":
		res.Header.Set(protocol.HeaderFallback, dest.fallback)
		g.countFallback(call, dest, "served")
	case dest.balanced:
		call.balancing.Responded()
		if call.NeedsSlot() {
			g.metrics.balanced.Add(1, call.Group, call.Result.Node, call.balancing.Choice())
		}
	}
	return nil
}

// refusedByMember reports whether a response is another gate's refusal of the client, and not the server's.
func refusedByMember(dest target, res *http.Response) bool {
	return dest.local == nil && res.Header.Get(protocol.HeaderRefusal) == protocol.RefusedClient
}

// sideChannel returns a channel to the server of an attempt, for the gate's own requests such as
// health checks and probes.
func (g *Gate) sideChannel(dest target, attempt *http.Request) upstream.Channel {
	channel := g.serverSide.Channel(attempt)
	if dest.local == nil {
		channel.Through = g.cfg.Peers.HTTP1
	} else {
		channel.HealthPath = dest.local.HealthPath
	}
	return channel
}
