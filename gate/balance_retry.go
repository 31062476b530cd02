// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"net/http"
	"slices"
	"strconv"

	"github.com/hastate/hastate/gate/internal/balance"
)

// refusals are the error responses that a balanced request got since its last success.
type refusals struct {
	// nodes are those that it is not sent to again.
	nodes []string
	// serverError is set once one of them has responded with a server error.
	serverError bool
}

// allow reports whether a server may still accept the request.
func (r *refusals) allow(s balance.Server) bool { return !slices.Contains(r.nodes, s.Node) }

// fitting returns those of the servers that can serve a request, in the same order. It may change all.
func (p *pool) fitting(x *exchange, all []balance.Server) []balance.Server {
	return slices.DeleteFunc(all, func(s balance.Server) bool { return !x.refusals.allow(s) })
}

// screen fails a balanced attempt whose error response another server may not repeat. A server error gets one
// more try. That of a dead engine is left to the caller, which counts the server as lost.
func (p *pool) screen(x *exchange, t target, res *http.Response, engineFailed func() bool) *failure {
	if !t.balanced || x.peer {
		return nil
	}
	node, before := t.name(p.cfg.Node), x.refusals
	switch status := res.StatusCode; {
	case status == http.StatusOK:
		x.refusals = refusals{}
		return nil
	case isServerError(status) && !before.serverError:
		x.refusals.nodes, x.refusals.serverError = append(before.nodes, node), true
	default:
		return nil
	}
	usable := func(s balance.Server) bool { return !x.fallback.avoids(p.target(s.Node)) }
	if !x.body.again() || !slices.ContainsFunc(p.fitting(x, p.servers()), usable) || isServerError(res.StatusCode) && engineFailed() {
		x.refusals = before
		return nil
	}
	if t.local != nil && isServerError(res.StatusCode) { // another gate counts its own server's errors
		t.local.slots.measure(x, res, nil)
		sample := x.sample
		if res.StatusCode == http.StatusServiceUnavailable {
			sample = nil // load shedding does not show that the server is broken
		}
		t.judge(sample, true)
	}
	return failureIf(true, "the model server responded with status "+strconv.Itoa(res.StatusCode))
}

func isServerError(status int) bool {
	return status == http.StatusInternalServerError || status == http.StatusBadGateway || status == http.StatusServiceUnavailable
}
