// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"fmt"
	"io"
	"net/http"
	"strconv"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// screenResponse fails an attempt whose response is worth another try: an error that another server
// of the pool may not repeat, an error of a dead engine, a body that is cut before the client has
// any of it, the partial output of an aborted request, or an unusable answer.
func (g *Gate) screenResponse(call *call, dest target, res *http.Response) *protocol.Failure {
	if call.isTurn.Load() {
		return g.screenTurn(call, res)
	}

	// The health check costs a request, so it runs only if a step needs it, and at most once.
	var checked, dead bool
	engineFailed := func() bool {
		if !checked {
			dead = g.engineFailed(call, dest, res)
			checked = true
		}
		return dead
	}

	if dest.balanced && res.StatusCode == http.StatusInternalServerError {
		call.noteOutdone(dest.name(g.cfg.Node))
		call.Result.GotError = true
	}

	// A limit of the client holds at every server.
	overLimit := res.StatusCode == http.StatusTooManyRequests && refusedByMember(dest, res)
	if dest.balanced && !overLimit && call.balancing.NoteResponse(dest.name(g.cfg.Node), res.StatusCode, engineFailed) {
		if exchange.IsServerError(res.StatusCode) {
			call.visit.Discarded(res) // only for the local server: another gate counts its own errors
		}
		return protocol.Unavailable("the model server responded with status " + strconv.Itoa(res.StatusCode))
	}
	if call.resendAllowed && !call.GRPC && !call.resuming() {
		if failure := g.screenForResend(call, res, engineFailed); failure != nil {
			return failure
		}
	}
	if failure := g.screenAborted(call, res); failure != nil {
		return failure
	}
	return call.screenDocument(dest, res)
}

// screenForResend fails the attempt of a request that may be sent again, if its engine has died or
// its response is cut before the client would have any use for it.
func (g *Gate) screenForResend(call *call, res *http.Response, engineFailed func() bool) *protocol.Failure {
	if !call.Body.Replayable() {
		call.Result.Unprotected = bodyNotKept
		return nil
	}

	if exchange.IsServerError(res.StatusCode) {
		if call.lastTry {
			// The client gets this error. The gate has used up the retries, so the client's SDK
			// must not add its own.
			res.Header.Set(protocol.HeaderShouldRetry, "false")
			return nil
		}
		if call.repeatable() && engineFailed() {
			return &protocol.Failure{
				Status:  http.StatusBadGateway,
				Started: true,
				Reason:  "the model server responded with status " + strconv.Itoa(res.StatusCode),
			}
		}
		return nil
	}

	// A stream of events is not read ahead, because it can be resumed.
	if res.StatusCode == http.StatusOK && !call.isEventStream(res) {
		if err := g.readAhead(call, res); err != nil {
			return upstream.Failure(err)
		}
	}
	return nil
}

// isEventStream reports whether a response is a stream of generated output in the request's API.
func (c *call) isEventStream(res *http.Response) bool {
	return c.Info.Generates && c.Info.Dialect.Frames(res)
}

// screenAborted fails an attempt whose server has aborted the request, and yet has returned the
// partial output in a JSON document with status 200.
func (g *Gate) screenAborted(call *call, res *http.Response) *protocol.Failure {
	// Only generated text can be partial. Vectors and scores are not checked.
	if !call.Info.RunsModel || call.Info.ModelSpecific || res.StatusCode != http.StatusOK {
		return nil
	}

	// Read the document, unless screenForResend has. readAhead marks a request as unprotected if it
	// stops early. That is undone, because this read only looks for an abort.
	_, buffered := res.Body.(*bufferedBody)
	mayHaveOutput := call.Info.Generates || call.Info.MayGenerate
	if !buffered && mayHaveOutput && exchange.IsJSON(res) && res.ContentLength > 0 {
		unprotected := call.Result.Unprotected
		err := g.readAhead(call, res)
		call.Result.Unprotected = unprotected
		if err != nil {
			return upstream.Failure(err)
		}
	}

	body, buffered := res.Body.(*bufferedBody)
	if buffered && body.whole && dialect.Aborted(body.head.Bytes()) {
		return &protocol.Failure{Status: http.StatusBadGateway, Started: true, Reason: exchange.ErrAborted.Error()}
	}
	return nil
}

// engineFailed checks the health of a server that has responded with a server error. It reports
// whether the engine is dead. The client gets a healthy server's error or overload as it is.
func (g *Gate) engineFailed(call *call, dest target, res *http.Response) bool {
	health := g.sideChannel(dest, res.Request).Health(res.Request.Context())

	// A server that blocks while it works misses the check. The pool knows whether it hangs.
	timedOut := health == http.StatusGatewayTimeout
	mayBeBusy := timedOut && dest.balanced && g.pools[call.Group].Works(dest.name(g.cfg.Node))
	if health == http.StatusOK || mayBeBusy {
		return false
	}
	if health >= http.StatusInternalServerError {
		return true
	}

	// The check was inconclusive, as with Ollama, which has no health route and responds with 500
	// when its runner dies. Assume a dead engine if the request needed it, unless the status is
	// that of an overload, or other servers have said the same.
	usesEngine := call.Info.Generates || call.Info.ModelSpecific
	if call.allowance().NeedsCrash() {
		res.Header.Set(protocol.HeaderShouldRetry, "false")
		return false
	}
	return usesEngine && res.StatusCode != http.StatusServiceUnavailable
}

// statusWithReason describes an error response, and consumes its body.
func statusWithReason(res *http.Response) string {
	const maxBody = 4 << 10
	body, _ := io.ReadAll(io.LimitReader(res.Body, maxBody)) // a part may have the message
	status := "status " + strconv.Itoa(res.StatusCode)
	for _, field := range gjson.GetManyBytes(body, "error.message", "error", "message", "detail") {
		if field.Str != "" {
			return fmt.Sprintf("%s: %.500s", status, field.Str)
		}
	}
	return status
}
