// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/resume"
)

// headerShouldRetry overrides the retry rules of the OpenAI and Anthropic SDKs.
const headerShouldRetry = "X-Should-Retry"

// classify decides whether a client's request may run twice, and on a fallback target.
func (g *Gate) classify(x *exchange, out *http.Request) {
	if x.peer && x.balanced != nil {
		x.body.readAll() // a refusal during the upload would look like a lost connection
	}
	if x.peer || !x.Repeatable || out.Header.Get("Upgrade") != "" {
		return
	}
	enabled := x.Resume != resume.Off && x.Resume != resume.Never
	if x.Pinned && (x.Kept || x.MayStore) {
		o := usesState
		if !x.Kept {
			o = bodyNotKept
		}
		if enabled {
			x.unprotected, x.refused = o, o.Detail
		}
		return
	}
	x.resends = enabled && out.Method == http.MethodPost
	if x.Fallback != nil && x.Stateless {
		x.allowFallback(out)
	}
	if x.Balance != "" && x.Stateless && !x.Pinned {
		g.allowBalancing(x, out.Header)
	}
}

// repeatable reports whether a request that reached a server may go to another.
func (x *exchange) repeatable() bool {
	if x.idempotent || !x.resends {
		return x.idempotent
	}
	_, whole := x.body.whole(x.length)
	return !whole || !x.Pinned // a server cannot have run an incomplete request
}

// beforeSend checks a server that has failed the request before, and builds the request that resumes a stream.
func (g *Gate) beforeSend(x *exchange, t target, req *http.Request) *failure {
	toPeer := req.Header
	if t.local != nil {
		toPeer = nil
	}
	if f := g.crashes.admit(x, toPeer); f != nil {
		return f
	}
	failedBefore := x.suspect == t.name(g.cfg.Node) || t.balanced && !x.peer && !x.fallback.failed[t].IsZero()
	if failedBefore && g.sideChannel(t, req).health(req.Context()) >= http.StatusInternalServerError {
		return failureIf(true, "the model server's engine has failed")
	}
	if x.stream != nil {
		return x.stream.prepare(t, req)
	}
	return g.checkServerKey(x, t, req)
}

// screenResponse fails an attempt whose response is worth another: an error of a dead engine, a
// body that is cut before the client has any of it, or the part that an aborted request has left.
func (g *Gate) screenResponse(x *exchange, t target, res *http.Response) *failure {
	var checked, dead bool
	engineFailed := func() bool {
		checked, dead = true, dead || !checked && g.engineFailed(x, t, res)
		return dead
	}
	if f := g.pools[x.Group].screen(x, t, res, engineFailed); f != nil {
		return f
	}
	switch status := res.StatusCode; {
	case !x.resends || x.grpc || x.stream != nil:
	case !x.body.again():
		x.unprotected = bodyNotKept
	case isServerError(status):
		if x.lastTry {
			res.Header.Set(headerShouldRetry, "false")
		} else if x.repeatable() && engineFailed() {
			return &failure{status: http.StatusBadGateway, started: true, reason: "the model server responded with status " + strconv.Itoa(status)}
		}
	case status == http.StatusOK && (!x.Generates || !x.Dialect.Frames(res)):
		if err := g.readAhead(x, res); err != nil {
			return failed(err)
		}
	}
	if x.peer || !x.RunsModel || x.ModelSpecific || res.StatusCode != http.StatusOK {
		return nil
	}
	if _, buffered := res.Body.(*bufferedBody); !buffered && (x.Generates || x.MayGenerate) && isJSON(res) && res.ContentLength > 0 {
		unprotected := x.unprotected // the request is not retried in any case
		err := g.readAhead(x, res)
		if x.unprotected = unprotected; err != nil {
			return failed(err)
		}
	}
	if b, ok := res.Body.(*bufferedBody); ok && b.whole && dialect.Aborted(b.head.Bytes()) {
		return &failure{status: http.StatusBadGateway, started: true, reason: errAborted.Error()}
	}
	return nil
}

func isJSON(res *http.Response) bool {
	return strings.HasPrefix(res.Header.Get("Content-Type"), "application/json")
}

// engineFailed tells a dead engine from a healthy server's error or overload, which the client gets.
func (g *Gate) engineFailed(x *exchange, t target, res *http.Response) bool {
	health := g.sideChannel(t, res.Request).health(res.Request.Context())
	// Ollama has no health route, and responds with 500 when its runner dies.
	unknown := health != http.StatusOK && res.StatusCode != http.StatusServiceUnavailable && (x.Generates || x.ModelSpecific)
	return health >= http.StatusInternalServerError || unknown
}

// readAhead buffers a JSON document, which is useless in part, or else the first part of a body.
func (g *Gate) readAhead(x *exchange, res *http.Response) error {
	limit, obstacle := int64(1), unreadable
	if isJSON(res) && (res.ContentLength >= 0 || x.Generates || x.ModelSpecific) {
		limit, obstacle = g.cfg.Limits.KeptBody, tooLong
	}
	b := &bufferedBody{rest: res.Body, budget: &g.kept}
	res.Body = b
	chunk := g.buffers.Get()
	defer g.buffers.Put(chunk)
	for b.size < limit && (b.size < freeReservation || g.kept.Load() < g.cfg.Limits.KeptBytes) {
		n, err := b.rest.Read(chunk)
		b.head.Write(chunk[:n])
		b.size += int64(n)
		if g.kept.Add(int64(n)); errors.Is(err, io.EOF) {
			b.whole = true
			return nil
		} else if err != nil {
			return err
		}
	}
	x.unprotected = obstacle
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
