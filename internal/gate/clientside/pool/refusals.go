// SPDX-License-Identifier: Apache-2.0

package pool

import (
	"net/http"
	"slices"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/exchange"
)

// refusals are the error responses that a balanced request got since its last success.
type refusals struct {
	// nodes are those that the request is not sent to again.
	nodes []string
	// skipped is the node of Request.Skip, or empty. isSkipping is set until the next attempt.
	skipped    string
	isSkipping bool
	// contextLength is the largest context length of a server that has called the request invalid.
	contextLength int
	// serverError is set once one of the nodes has responded with a server error.
	serverError bool
}

// allow reports whether a server may still accept the request: it has not refused it, and its
// context is longer than any that the prompt may have exceeded.
func (r *refusals) allow(server balance.Server) bool {
	if (r.isSkipping && server.Node == r.skipped) || slices.Contains(r.nodes, server.Node) {
		return false
	}
	return r.contextLength == 0 || server.Context > r.contextLength
}

// NoteResponse records the status of a node's response. It reports true for an error that another
// server may not repeat, so that the request should be retried there. Only one server error is retried
// in this way. The error of a dead engine is left to the caller, which counts the server as lost.
func (r *Request) NoteResponse(node string, status int, engineFailed func() bool) (retry bool) {
	p := r.pool
	report := p.Report(node)
	if status == http.StatusOK {
		r.refusals = refusals{}
		// A conversation that has had the version of a rollout stays on it.
		if report.Incoming && r.exchange.Info.Generates {
			p.upgraded.Set(r.key, p.version(node))
		}
		return false
	}

	// Note which servers the response rules out.
	before := r.refusals
	switch {
	case status == http.StatusNotFound && r.exchange.Info.ModelName != "":
		// Another server may have the model.
		r.refusals.nodes = append(before.nodes, node)
	case status == http.StatusTooManyRequests:
		// Another server may have room.
		r.refusals.nodes = append(before.nodes, node)
	case status == http.StatusBadRequest && report.Context > 0 && r.exchange.NeedsSlot():
		// Servers do not agree on how to say that a prompt is too long, so any 400 may mean that.
		r.refusals.contextLength = report.Context
	case exchange.IsServerError(status) && !before.serverError:
		r.refusals.nodes = append(before.nodes, node)
		r.refusals.serverError = true
	default:
		return false
	}

	// Undo the note, and let the response pass, if no other server can get the request or if the
	// engine is dead.
	isSkipped := func(s balance.Server) bool { return s.Node == r.refusals.skipped }
	hasOther := len(r.Usable(p.Servers())) > 0 || slices.ContainsFunc(r.fitting(p.Servers()), isSkipped)
	canRetry := r.exchange.Body.Replayable() && hasOther
	if !canRetry || (exchange.IsServerError(status) && engineFailed()) {
		r.refusals = before
		return false
	}
	return true
}

// CanLeave reports whether another server than a node's can take the request now.
func (r *Request) CanLeave(node string) bool {
	hasOther := slices.ContainsFunc(r.Usable(r.pool.Working()), func(s balance.Server) bool { return s.Node != node })
	return hasOther && r.exchange.Body.Replayable()
}

// Skip keeps the next attempt from a node that has answered the request. If that attempt fails, the
// request may return there.
func (r *Request) Skip(node string) {
	r.refusals.skipped = node
	r.refusals.isSkipping = true
}

// NoteAttempt records that the request is being sent. r may be nil.
func (r *Request) NoteAttempt() {
	if r != nil {
		r.refusals.isSkipping = false
	}
}

// forgetRefusals lets a queued request use the servers again that gave it errors, once they have all
// left the pool. They come back restarted.
func (r *Request) forgetRefusals() {
	p := r.pool
	inPool := func(node string) bool { return slices.Contains(p.members(), node) && p.Report(node).Accepting }
	if len(r.refusals.nodes) == 0 || slices.ContainsFunc(r.refusals.nodes, inPool) {
		return
	}
	p.queue.Change(func() {
		r.refusals.nodes = nil
		r.refusals.serverError = false
	})
}
