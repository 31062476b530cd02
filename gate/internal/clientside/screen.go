// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"sync/atomic"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/upstream"
)

// screenResponse fails an attempt whose response is worth another: an error of a dead engine, a
// body that is cut before the client has any of it, or the part that an aborted request has left.
func (g *Gate) screenResponse(x *call, t target, res *http.Response) *protocol.Failure {
	var checked, dead bool
	engineFailed := func() bool {
		dead = dead || !checked && g.engineFailed(x, t, res)
		checked = true
		return dead
	}
	if f := g.pools[x.Group].screen(x, t, res, engineFailed); f != nil {
		return f
	}
	switch status := res.StatusCode; {
	case !x.resends || x.GRPC || x.stream != nil:
	case !x.Body.Replayable():
		x.Result.Unprotected = bodyNotKept
	case isServerError(status):
		if x.lastTry {
			res.Header.Set(protocol.HeaderShouldRetry, "false")
		} else if x.repeatable() && engineFailed() {
			return &protocol.Failure{
				Status:  http.StatusBadGateway,
				Started: true,
				Reason:  "the model server responded with status " + strconv.Itoa(status),
			}
		}
	case status == http.StatusOK && (!x.Info.Generates || !x.Info.Dialect.Frames(res)):
		if err := g.readAhead(x, res); err != nil {
			return upstream.Failure(err)
		}
	}
	if !x.Info.RunsModel || x.Info.ModelSpecific || res.StatusCode != http.StatusOK {
		return nil
	}
	_, buffered := res.Body.(*bufferedBody)
	if !buffered && (x.Info.Generates || x.Info.MayGenerate) && exchange.IsJSON(res) && res.ContentLength > 0 {
		unprotected := x.Result.Unprotected // the request is not retried in any case
		err := g.readAhead(x, res)
		x.Result.Unprotected = unprotected
		if err != nil {
			return upstream.Failure(err)
		}
	}
	if b, ok := res.Body.(*bufferedBody); ok && b.whole && dialect.Aborted(b.head.Bytes()) {
		return &protocol.Failure{Status: http.StatusBadGateway, Started: true, Reason: exchange.ErrAborted.Error()}
	}
	return nil
}

// engineFailed tells a dead engine from a healthy server's error or overload, which the client
// gets.
func (g *Gate) engineFailed(x *call, t target, res *http.Response) bool {
	health := g.sideChannel(t, res.Request).Health(res.Request.Context())
	// Ollama has no health route, and responds with 500 when its runner dies.
	unknown := health != http.StatusOK &&
		res.StatusCode != http.StatusServiceUnavailable &&
		(x.Info.Generates || x.Info.ModelSpecific)
	return health >= http.StatusInternalServerError || unknown
}

// readAhead buffers a JSON document, which is useless in part, or else the first part of a body.
func (g *Gate) readAhead(x *call, res *http.Response) error {
	limit := int64(1)
	obstacle := unreadable
	if exchange.IsJSON(res) && (res.ContentLength >= 0 || x.Info.Generates || x.Info.ModelSpecific) {
		limit = g.cfg.Limits.KeptBody
		obstacle = tooLong
	}
	b := &bufferedBody{rest: res.Body, budget: &g.cfg.Kept}
	res.Body = b
	chunk := copyBuffers.Get()
	defer copyBuffers.Put(chunk)
	for b.size < limit && (b.size < buffer.FreeReservation || g.cfg.Kept.Load() < g.cfg.Limits.KeptBytes) {
		n, err := b.rest.Read(chunk)
		b.head.Write(chunk[:n])
		b.size += int64(n)
		g.cfg.Kept.Add(int64(n))
		if errors.Is(err, io.EOF) {
			b.whole = true
			return nil
		}
		if err != nil {
			return err
		}
	}
	x.Result.Unprotected = obstacle
	return nil
}

// bufferedBody is a response body whose first size bytes were read ahead and count against budget.
type bufferedBody struct {
	head   bytes.Buffer
	rest   io.ReadCloser
	size   int64
	budget *atomic.Int64
	// whole is set if head has all of the body.
	whole bool
}

func (b *bufferedBody) Read(p []byte) (int, error) {
	if b.head.Len() > 0 {
		return b.head.Read(p)
	}
	return b.rest.Read(p)
}

func (b *bufferedBody) Close() error {
	b.budget.Add(-b.size)
	b.size = 0
	return b.rest.Close()
}

// copyBuffers are for readAhead.
var copyBuffers buffer.CopyPool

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

// screen fails a balanced attempt whose error response another server may not repeat. A server
// error gets one more try. That of a dead engine is left to the caller, which counts the server as
// lost.
func (p *pool) screen(x *call, t target, res *http.Response, engineFailed func() bool) *protocol.Failure {
	if !t.balanced {
		return nil
	}
	node := t.name(p.cfg.Node)
	before := x.refusals
	report := p.report(node)
	switch status := res.StatusCode; {
	case status == http.StatusOK:
		x.refusals = (refusals{})
		if report.Incoming && x.Info.Generates {
			p.upgraded.Set(x.balanced.key, p.version(node))
		}
		return nil
	case status == http.StatusNotFound && x.Info.ModelName != "":
		x.refusals.nodes = append(before.nodes, node)
	case status == http.StatusBadRequest && report.Context > 0 && x.NeedsSlot():
		x.refusals.context = report.Context // servers do not agree on how to say that a prompt is too long
	case isServerError(status) && !before.serverError:
		x.refusals.nodes = append(before.nodes, node)
		x.refusals.serverError = true
	default:
		return nil
	}
	usable := func(s balance.Server) bool { return !x.fallback.avoids(p.target(s.Node)) }
	if !x.Body.Replayable() ||
		!slices.ContainsFunc(p.fitting(x, p.servers()), usable) ||
		isServerError(res.StatusCode) && engineFailed() {
		x.refusals = before
		return nil
	}
	if isServerError(res.StatusCode) {
		x.visit.Discarded(res) // another gate counts its own server's errors
	}
	return protocol.UnavailableIf(true, "the model server responded with status "+strconv.Itoa(res.StatusCode))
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
	return status == http.StatusInternalServerError ||
		status == http.StatusBadGateway ||
		status == http.StatusServiceUnavailable
}
