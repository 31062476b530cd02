// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/balance"
)

// refusals are the error responses that a balanced request got since its last success.
type refusals struct {
	// nodes are those that it is not sent to again.
	nodes []string
	// context is the largest context length of a server that has called it invalid.
	context int
	// serverError is set once one of them has responded with a server error.
	serverError bool
}

// allow reports whether a server may still accept the request.
func (r *refusals) allow(s balance.Server) bool {
	return !slices.Contains(r.nodes, s.Node) && (r.context == 0 || s.Context > r.context)
}

// screen fails a balanced attempt whose error response another server may not repeat. A server error gets one
// more try. That of a dead engine is left to the caller, which counts the server as lost.
func (p *pool) screen(x *exchange, t target, res *http.Response, engineFailed func() bool) *failure {
	if !t.balanced || x.peer {
		return nil
	}
	node, before := t.name(p.cfg.Node), x.refusals
	report := p.report(node)
	switch status := res.StatusCode; {
	case status == http.StatusOK:
		if x.refusals = (refusals{}); report.Incoming && x.Generates {
			p.upgraded.Set(x.balanced.key, p.version(node))
		}
		return nil
	case status == http.StatusNotFound && x.ModelName != "":
		x.refusals.nodes = append(before.nodes, node)
	case status == http.StatusBadRequest && report.Context > 0 && x.needsSlot():
		x.refusals.context = report.Context // servers do not agree on how to say that a prompt is too long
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
	if t.local != nil && isServerError(res.StatusCode) && !x.badInput.Load() { // another gate counts its own server's errors
		t.local.slots.measure(x, res, nil)
		sample := x.sample
		if res.StatusCode == http.StatusServiceUnavailable {
			sample = nil // load shedding does not show that the server is broken
		}
		t.judge(sample, true)
	}
	return failureIf(true, "the model server responded with status "+strconv.Itoa(res.StatusCode))
}

// statusWithReason describes an error response, and consumes its body.
func statusWithReason(res *http.Response) string {
	const maxBody = 4 << 10
	body, _ := io.ReadAll(io.LimitReader(res.Body, maxBody)) // a part may do
	status := "status " + strconv.Itoa(res.StatusCode)
	for _, field := range gjson.GetManyBytes(body, "error.message", "error", "message", "detail") {
		if field.Str != "" {
			return fmt.Sprintf("%s: %.500s", status, field.Str)
		}
	}
	return status
}

func isServerError(status int) bool {
	return status == http.StatusInternalServerError || status == http.StatusBadGateway || status == http.StatusServiceUnavailable
}
