// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"io"
	"net/http"
	"strconv"
	"time"
)

// answered takes over an answer: no other attempt follows, unless it is a stream that others can continue.
// What concerns the bytes of one server belongs here, and what concerns events in streamEvents.
func (g *Gate) answered(ctx context.Context, x *exchange, t target, res *http.Response) *http.Response {
	if x.api.dialect == nil {
		x.api = streamAPIOf(x, res) // reads the request body, so it precedes settle
	}
	if x.stream == nil || x.stream.stream.Path() == "" {
		g.offerWarming(x, t, res) // so does this
	}
	if x.stream == nil {
		x.body.settle()
	}
	x.goOn(res.StatusCode < http.StatusMultipleChoices) // a client that sees the answer first would never send the rest
	if x.grpc {
		// While HTTP/2 waits for more of a request it does not notice that it is cancelled, and it waits for
		// that in Close unless it is.
		body := res.Body
		x.unwatch = context.AfterFunc(ctx, func() { _ = body.Close() })
		res.Body = &cancelled{body, x.attempt}
	}
	epoch := strconv.FormatUint(t.epoch, 10)
	x.node, x.status, x.by = g.cfg.Node, res.StatusCode, t
	if t.local == nil {
		x.node, epoch = t.name(g.cfg.Node), res.Header.Get(headerEpoch)
	} else if x.countsForShare(t) {
		t.local.recent.Add()
	}
	load := res.Header.Get(headerLoad)
	dropOurs(res.Header)
	dropOurs(res.Trailer)
	if t.epoch != 0 {
		res.Header.Set(headerEpoch, epoch)
	} else if t.fallback != "" {
		g.metrics.markFallback(x, t, res)
	}
	in := io.Reader(res.Body)
	if t.balanced {
		g.metrics.markBalanced(x, res)
		g.passLoad(x, t, res, load)
		if t.local != nil && x.RunsModel {
			in = t.local.slots.measure(x, res, in)
		}
	}
	if t.local == nil || t.balanced {
		in = &watched{in, x.attempt}
	}
	if t.local != nil {
		in = &leased{in, ctx, x.attempt, t, x.RunsModel && res.StatusCode < http.StatusMultipleChoices}
	}
	if both, ok := res.Body.(io.ReadWriteCloser); ok {
		a := x.attempt
		res.Body = struct {
			io.Reader
			io.WriteCloser
		}{in, &leasedInput{both, both, func() bool { return t.fenced(ctx, a) }}}
		return res
	}
	res.Body = struct {
		io.Reader
		io.Closer
	}{in, res.Body}
	return res
}

// cancelled is a body whose request is over when it is closed.
type cancelled struct {
	io.ReadCloser
	attempt *liveAttempt
}

func (c *cancelled) Close() error {
	c.attempt.End()
	return c.ReadCloser.Close()
}

// watched notes since when a read waits for another gate, or for the local server of a pool.
type watched struct {
	io.Reader
	attempt *liveAttempt
}

func (w *watched) Read(p []byte) (int, error) {
	w.attempt.BeginWait(time.Now())
	defer w.attempt.EndWait()
	return w.Reader.Read(p)
}
