// SPDX-License-Identifier: Apache-2.0

// Package aborts detects the aborts that a server reports as a success.
//
// vLLM ends an aborted Responses request with "completed", and SGLang an aborted Messages request
// with "end_turn". So the gate next to the server holds such an ending back while it reads the
// server's counters. If the response was aborted, it replaces the ending with an explicit abort,
// which the client's gate handles like any other.
package aborts

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/internal/servers"
)

// maxHeld bounds a document and an event. Longer ones pass unchecked.
const maxHeld = 8 << 20

// Get requests a path of the server, with a timeout.
type Get func(ctx context.Context, path string) (status int, body []byte, err error)

// Detector checks the responses of one server. A nil Detector checks nothing.
type Detector struct {
	server servers.HiddenAborts
	ready  func() bool
	// turn is held while the metrics are read.
	turn chan struct{}

	// mu guards the fields below, which are in chronological order.
	mu       sync.Mutex
	readings []reading
	cancels  []time.Time
}

// New returns the Detector for a kind of server, or nil if that reports its aborts. ready is false
// while the node knows that the server has failed, or is stopping it or putting it to sleep.
func New(kind string, ready func() bool) *Detector {
	server := servers.Of(kind).HiddenAborts
	if server.Path == "" {
		return nil
	}
	return &Detector{server: server, ready: ready, turn: make(chan struct{}, 1)}
}

// RoundTrip sends a request to the server through next.
func (d *Detector) RoundTrip(next http.RoundTripper, req *http.Request, get Get) (*http.Response, error) {
	if d == nil {
		return next.RoundTrip(req)
	}
	endpoint := dialect.Lookup(req.Method, req.URL.Path)
	c := &check{Detector: d, ctx: req.Context(), get: get}
	if endpoint.Generates && req.URL.Path == d.server.Path {
		c.dialect = endpoint.Dialect
		c.baseline = d.read(c.ctx, get, func(r reading) bool { return time.Since(r.ended) < maxBaselineAge })
	} else if !endpoint.RunsModel || !d.server.CountsDisconnects {
		return next.RoundTrip(req)
	}
	res, err := next.RoundTrip(req)
	switch {
	case err != nil && c.ctx.Err() != nil:
		d.noteCancel()
	case err != nil || res.StatusCode != http.StatusOK:
	case dialect.SSE.Frames(res):
		s := &stream{check: c, src: res.Body, api: endpoint.Dialect}
		stop := context.AfterFunc(c.ctx, s.cancel) // the transport closes the connection then
		res.Body = &closer{s, func() error { stop(); s.cancel(); return s.src.Close() }}
	case c.dialect != nil && res.ContentLength > 0 && res.ContentLength <= maxHeld && strings.HasPrefix(res.Header.Get("Content-Type"), "application/json"):
		return c.document(res)
	}
	return res, err
}

type closer struct {
	io.Reader
	close func() error
}

func (c *closer) Close() error { return c.close() }

// check is the state of one request.
type check struct {
	*Detector
	ctx context.Context
	get Get
	// dialect is nil unless the request's ending may hide an abort.
	dialect  *dialect.Dialect
	baseline reading
}

// aborted judges an ending that looks like a success.
func (c *check) aborted(e dialect.Ending) bool {
	if e.Unfinished {
		return true
	}
	now := time.Now()
	after := c.read(c.ctx, c.get, func(r reading) bool { return !r.began.Before(now) })
	if after.gone {
		return true
	} else if !after.counts || !c.baseline.counts {
		return c.unavailable()
	}
	// A later baseline leaves less room for aborts that concerned other requests.
	recent := c.latest(now.Add(-abortWindow))
	if !recent.counts || recent.began.Before(c.baseline.began) {
		recent = c.baseline
	}
	if c.unexplained(recent, after) {
		return true
	}
	adds := c.server.FinishedBy(e.Tokens)
	uncounted := func(r reading) bool {
		added := r.finished - c.baseline.finished
		return r.counts && c.baseline.finished >= 0 && added >= 0 && added < float64(adds)
	}
	// A busy server may send an ending just before it counts it, so ask twice.
	return uncounted(after) && uncounted(c.read(c.ctx, c.get, func(r reading) bool { return r.began.After(after.ended) }))
}

// unavailable reports whether a server without counters is in a state in which it aborts requests.
func (c *check) unavailable() bool {
	if c.ready != nil && !c.ready() {
		return true
	} else if c.server.StatePath == "" {
		return false
	}
	status, _, err := c.get(c.ctx, c.server.StatePath)
	return isGone(err) || status == http.StatusServiceUnavailable
}

// document checks a response that is not streamed.
func (c *check) document(res *http.Response) (*http.Response, error) {
	data, err := io.ReadAll(res.Body)
	if err = errors.Join(err, res.Body.Close()); err != nil {
		return nil, err
	}
	if e, ok := dialect.ReadEnding(data, false); ok && c.aborted(e) {
		data = dialect.MarkAborted(data)
	}
	res.Body, res.ContentLength = io.NopCloser(bytes.NewReader(data)), int64(len(data))
	res.Header.Set("Content-Length", strconv.Itoa(len(data)))
	return res, c.ctx.Err()
}

// stream forwards complete events, and checks the ending among them.
type stream struct {
	*check
	src io.ReadCloser
	// api is that of the request, or nil.
	api *dialect.Dialect
	// over is set once closing the connection would abort nothing.
	over atomic.Bool
	// out is ready for the reader, and err follows it.
	out     bytes.Buffer
	err     error
	partial []byte
	// usedTool is set once a Messages stream has started a tool call.
	usedTool bool
}

func (s *stream) cancel() {
	if !s.over.Swap(true) {
		s.noteCancel()
	}
}

func (s *stream) Read(p []byte) (int, error) {
	for s.out.Len() == 0 && s.err == nil && len(p) > 0 {
		n, err := s.src.Read(p)
		from := max(0, len(s.partial)-len("\n\r"))
		s.partial = append(s.partial, p[:n]...)
		rest := s.partial
		for end := dialect.SSE.EventEnd(rest[from:]); end > 0 && s.err == nil; end = dialect.SSE.EventEnd(rest) {
			s.receive(rest[:from+end])
			rest, from = rest[from+end:], 0
		}
		if s.err == nil && (err != nil || len(rest) > maxHeld) {
			s.out.Write(rest)
			rest, s.err = nil, err
		}
		if s.partial = append(s.partial[:0], rest...); s.err != nil && s.ctx.Err() == nil {
			s.over.Store(true)
		}
	}
	if s.out.Len() == 0 {
		return 0, s.err
	}
	return s.out.Read(p)
}

func (s *stream) receive(event []byte) {
	start, end := dialect.SSE.Data(event)
	data := event[start:end]
	if s.api != nil && dialect.MayEnd(data) {
		if e := s.api.Decode(string(data)); e.Finish || e.Done || e.Error != "" {
			s.over.Store(true)
		}
	}
	if s.dialect != nil {
		s.usedTool = s.usedTool || dialect.StartsToolUse(data)
		if e, ok := dialect.ReadEnding(data, s.usedTool); ok {
			if s.aborted(e) {
				event, s.err = s.dialect.AbortEvent(data), io.EOF
			}
			if s.ctx.Err() != nil { // the check was cut short
				event, s.err = nil, context.Cause(s.ctx)
			}
		}
	}
	s.out.Write(event)
}
