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

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/gate/dialect"
)

// maxHeld bounds a document. A longer one passes unchecked.
const maxHeld = 8 << 20

// Get requests a path of the server, with a timeout.
type Get func(ctx context.Context, path string) (status int, body []byte, err error)

// Detector checks the responses of one server. A nil Detector checks nothing.
type Detector struct {
	server kinds.HiddenAborts
	// latest is never nil.
	latest atomic.Pointer[reading]

	mu sync.Mutex
	// reading is closed when the reading in progress ends. It is nil if there is none.
	reading chan struct{}
}

// New returns the Detector for a kind of server, or nil if that reports its aborts.
func New(kind string) *Detector {
	d := &Detector{server: kinds.Of(kind).HiddenAborts}
	if d.server.Path == "" {
		return nil
	}
	d.latest.Store(new(reading))
	return d
}

// RoundTrip sends a request to the server through next. The events of a stream must then pass
// CheckOf.
func (d *Detector) RoundTrip(next http.RoundTripper, req *http.Request, get Get) (*http.Response, error) {
	if d == nil || req.Method != http.MethodPost || req.URL.Path != d.server.Path {
		return next.RoundTrip(req)
	}
	c := &check{Detector: d, ctx: req.Context(), get: get, dialect: dialect.Lookup(req.Method, req.URL.Path).Dialect}
	if done := c.keepFresh(); done != nil && d.latest.Load().ended.IsZero() {
		select { // only the very first requests wait for their baseline
		case <-done:
		case <-c.ctx.Done():
		case <-time.After(maxBaselineAge):
		}
	}
	c.began = time.Now()
	c.before = d.latest.Load()
	stop := c.watch()
	res, err := next.RoundTrip(req)
	if err == nil && res.StatusCode == http.StatusOK && dialect.SSE.Frames(res) {
		s := &stream{check: c, ReadCloser: res.Body, stop: stop}
		res.Body = s
		res.Request = req.WithContext(context.WithValue(c.ctx, streamKey{}, s))
		return res, nil
	}
	defer stop()
	switch {
	case err != nil || res.StatusCode != http.StatusOK:
	case res.ContentLength > 0 &&
		res.ContentLength <= maxHeld &&
		strings.HasPrefix(res.Header.Get("Content-Type"), "application/json"):
		return c.document(res)
	}
	return res, err
}

// check is the state of one request whose ending may hide an abort.
type check struct {
	*Detector
	ctx     context.Context
	get     Get
	dialect *dialect.Dialect
	// before is the latest reading when the request began.
	began  time.Time
	before *reading
}

// keepFresh is refresh, if the latest reading is too old for a baseline.
func (c *check) keepFresh() <-chan struct{} {
	if time.Since(c.latest.Load().ended) < maxBaselineAge {
		return nil
	}
	return c.refresh(c.ctx, c.get)
}

// watch gets a reading from after the start of the request. With CountsDisconnects, it then keeps
// the readings fresh until stop is called or the request ends, also while the response is silent.
// The closer a reading is to an abort, the fewer requests finish in between.
func (c *check) watch() (stop func()) {
	ctx, cancel := context.WithCancel(c.ctx)
	go func() {
		for retry.Sleep(ctx, maxBaselineAge/4) == nil {
			switch {
			case c.latest.Load().began.Before(c.began):
				c.refresh(c.ctx, c.get)
			case c.server.CountsDisconnects:
				c.keepFresh()
			default:
				return
			}
		}
	}()
	return cancel
}

// abortedAll reports whether a call has aborted all requests since this one began. Requests that
// finish meanwhile cannot hide that.
func (c *check) abortedAll(after *reading) bool {
	var base *reading
	for r := c.before; r != nil && r != after; r = r.next.Load() {
		if r.counts && !r.began.Before(c.began) && r.calls < after.calls {
			base = r
		}
	}
	if base == nil {
		return false
	}
	// SGLang counts the call at once, but acts only after its current step, which can take seconds.
	// Its shortest streams look cut too, so count only until the second reading in which a request
	// has ended.
	called := base.nextCounted(after)
	end := called
	for end != after && end.cutStreams == base.cutStreams && end.finished == called.finished {
		end = end.nextCounted(after)
	}
	return end.nextCounted(after).abortedAllSince(base)
}

// aborted judges an ending that looks like a success.
func (c *check) aborted(e dialect.Ending) bool {
	if e.Unfinished {
		return true
	}
	now := time.Now()
	first := c.before
	for first != nil && (!first.counts || c.began.Sub(first.ended) >= maxBaselineAge) {
		first = first.next.Load()
	}
	if first == nil {
		return c.unavailable()
	}
	after := c.read(c.ctx, c.get)
	if !after.counts {
		return after.gone || c.unavailable()
	}
	if c.abortedAll(after) {
		return true
	}
	// base is a reading that cannot include this response as finished.
	base := c.before
	adds := float64(e.Tokens)
	if now.Sub(first.ended) >= endingDelay {
		base = first
	}
	if c.server.CountsDisconnects {
		// An abort may concern another request. It counts only if no request has finished since
		// the last reading before it, or the server has become unready.
		if after.aborted <= first.aborted {
			return false
		}
		for r := first; r != nil && now.Sub(r.ended) >= endingDelay && r.aborted < after.aborted; r = r.next.Load() {
			if r.counts {
				base = r
			}
		}
		adds = 1
		if now.Sub(base.ended) < 5*endingDelay && after.aborted > base.aborted && c.refuses() {
			return true // a pause has just aborted everything
		}
	} else if after.aborted > first.aborted {
		return true
	}
	uncounted := func(r *reading) bool {
		return r.counts &&
			base.counts &&
			base.finished >= 0 &&
			r.finished >= base.finished &&
			r.finished-base.finished < adds
	}
	// A busy server may send an ending just before it counts it, so ask twice.
	return uncounted(after) && uncounted(c.read(c.ctx, c.get))
}

// unavailable stands in for the counters. It reports whether the server is in a state in which it
// aborts requests.
func (c *check) unavailable() bool {
	if c.server.CountsDisconnects && c.latest.Load().timeouts == 0 {
		return false // SGLang's state is the same while it drains, so it is only a last resort
	}
	return c.refuses()
}

func (c *check) refuses() bool {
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
	res.Body = io.NopCloser(bytes.NewReader(data))
	res.ContentLength = int64(len(data))
	res.Header.Set("Content-Length", strconv.Itoa(len(data)))
	return res, c.ctx.Err()
}

// Check takes each event of a stream, and returns the one to pass on, if any. An error ends the
// stream.
type Check func(event []byte) ([]byte, error)

type streamKey struct{}

// CheckOf returns the Check for a response, or nil if it needs none. Its body may have been
// wrapped.
func CheckOf(res *http.Response) Check {
	if res.Request != nil {
		if s, ok := res.Request.Context().Value(streamKey{}).(*stream); ok {
			return s.receive
		}
	}
	return nil
}

// stream is a response whose ending is checked.
type stream struct {
	*check
	io.ReadCloser
	// usedTool is set once a Messages stream has started a tool call.
	usedTool bool
	stop     func()
}

func (s *stream) Close() error {
	s.stop()
	return s.ReadCloser.Close()
}

func (s *stream) receive(event []byte) (_ []byte, err error) {
	start, end := dialect.SSE.Data(event)
	data := event[start:end]
	s.usedTool = s.usedTool || dialect.StartsToolUse(data)
	if e, ok := dialect.ReadEnding(data, s.usedTool); ok {
		if s.aborted(e) {
			event = s.dialect.AbortEvent(data)
			err = io.EOF
		}
		if s.ctx.Err() != nil { // the check was cut short
			return nil, context.Cause(s.ctx)
		}
	}
	return event, err
}
