// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"crypto/subtle"
	"net/http"
	"net/textproto"
	"net/url"
	"slices"
)

// way is a connection to a target.
type way struct {
	target
	*line
	from *quick
}

// answer has the request answered, and reports whether the connection can go on.
func (c *caller) answer() bool {
	defer c.answered()
	var rest undone
	if p := &c.request; p.simple && c.g.cfg.Tracer == nil && !c.g.rewrites() {
		p.body = c.in[p.head:p.size]
		var done bool
		if rest, done = c.forward(); done {
			return !rest.closed
		}
	}
	return c.lend(rest)
}

// undone is what is known of a request that has no answer yet.
type undone struct {
	// failed is why it can have none; nil: another attempt may be made, after retries others.
	failed  *failure
	retries int
	// closed: the client does not want one any more.
	closed bool
}

// forward makes one attempt, if the primary is known and at hand. done: the client has its answer.
func (c *caller) forward() (rest undone, done bool) {
	g, p := c.g, &c.request
	if p.pass != "" && subtle.ConstantTimeCompare([]byte(p.pass), []byte(g.pass)) != 1 {
		return undone{}, false
	}
	x := p.exchange(&g.cfg.Settings)
	c.current.Store(x)
	if x.completion {
		return undone{}, false
	}
	defer g.requests.Add(-1)
	if g.requests.Add(1) > int64(g.cfg.Limits.Requests) {
		return undone{}, false
	}
	w, pass, ok := c.find(x)
	if !ok {
		x.end()
		return undone{}, false
	}
	c.begin(x, w)
	c.out = p.write(c.out[:0], x, w.target, c.address, pass)
	res, f := c.ask(x, w)
	switch {
	case f != nil:
	case res == nil:
		return undone{closed: !c.passShort(x, w)}, true
	default:
		return undone{closed: !c.pass(x, w, res)}, true
	}
	left := c.unwatch()
	if cut := x.why(); cut != nil {
		f.reason = cut.Error()
	} else {
		w.judge(true)
	}
	g.finish(w, x, false)
	switch {
	case left:
		g.count(c, x, codeGone, 0, false)
		return undone{closed: true}, true
	case x.peer || f.started && !x.idempotent:
		return undone{failed: f}, false
	}
	return undone{retries: 1}, false
}

// begin lets others end the exchange.
func (c *caller) begin(x *exchange, w way) {
	if w.beside == nil {
		x.since.Store(x.began.UnixNano())
		c.g.follow(x, w.target)
	}
	x.mu.Lock()
	x.all = func(error) {} // the attempt is all
	x.try = func(cause error) {
		if cause != nil {
			_ = w.SetDeadline(past)
		}
	}
	x.mu.Unlock()
	if c.ctx.Err() != nil {
		x.cancel(context.Canceled) // whoever has cut the connection may not have seen the exchange yet
	}
	c.watch()
}

// find gets a free connection to where a request is to go. New ones are made for ServeHTTP, which can wait for a host that may be lost.
func (c *caller) find(x *exchange) (w way, pass string, ok bool) {
	g := c.g
	b := g.beside[x.Group]
	if b != nil {
		b.join(x) // before choose looks at the lease
		x.leave = b.leave
	}
	t, f := g.choose(x)
	if b != nil && (t.beside == nil || t.epoch == 0) {
		b.leave(x)
	}
	if f != nil {
		return w, "", false
	}
	w = way{target: t, from: g.near}
	if t.beside != nil {
		w.line = g.near.reuse(t.beside.Address) // those with TLS have none here
	} else if peer, ok := g.cfg.Cluster.Peer(t.node); ok && peer.Certificate == "" && !t.silent { // a connection may be older than that
		w.from, pass = g.far, peer.Pass
		w.line = g.far.reuse(t.node)
	}
	if w.line == nil && t.epoch == 0 && !x.peer {
		g.turn.Add(^uint64(0)) // ServeHTTP takes the same turn
	}
	return w, pass, w.line != nil
}

// ask sends what is in c.out, and returns the answer of an instance; nil: it is short and in c.short.
func (c *caller) ask(x *exchange, w way) (*http.Response, *failure) {
	if cut := x.why(); cut != nil {
		return nil, failureIf(true, cut.Error()) // nothing may be sent any more
	}
	_, _ = w.Write(c.out) // who cannot be written to may have answered before
	if c.short.read(w.line) {
		return nil, c.taken(x, w)
	}
	res, err := w.hear(nil, func(code int, h textproto.MIMEHeader) error {
		if code == http.StatusContinue {
			return nil
		}
		_ = c.send(append(appendHeader(appendStatus(c.out[:0], code), http.Header(h)), "\r\n"...)) // it may have left
		return nil
	})
	if err != nil {
		return nil, failed(err)
	}
	if outcome := res.Header.Get(headerOutcome); w.beside == nil && outcome != "" {
		return nil, &failure{status: http.StatusBadGateway, started: outcome != notStarted, reason: res.Header.Get(headerReason)}
	}
	return res, c.taken(x, w)
}

// taken makes the attempt the last one, if its lease is still valid.
func (c *caller) taken(x *exchange, w way) *failure {
	if w.late() {
		return &failure{status: http.StatusBadGateway, started: true, reason: errLeaseOver.Error()}
	}
	if err := x.take(nil); err != nil {
		return failed(err)
	}
	return nil
}

// pass gives an answer to the client.
func (c *caller) pass(x *exchange, w way, res *http.Response) bool {
	g, again := c.g, !res.Close
	s := sent{caller: c, line: w.line, end: func(whole bool) { g.finish(w, x, again && whole) }}
	res.Request = &http.Request{URL: &url.URL{Path: c.request.path}}
	res = g.answered(c.ctx, x, w.target, res)
	err := s.answer(res)
	s.ended(err)
	left := c.unwatch()
	broken := err != nil && !left && !s.lost
	if left || !x.wasCut() {
		w.judge(broken || res.StatusCode >= http.StatusInternalServerError)
	}
	g.count(c, x, res.StatusCode, s.bytes, broken)
	return err == nil && !s.last
}

// finish ends an attempt, and gives its connection back if it can be used again. One that was cut has a deadline that is past, also if
// its answer was whole by then: reuse finds that out.
func (g *Gate) finish(w way, x *exchange, again bool) {
	x.end()
	if !again || !w.from.put(w.line) {
		_ = w.Close()
	}
}

// count is the end of an exchange for the figures and the log.
func (g *Gate) count(c *caller, x *exchange, code int, bytes int64, broken bool) {
	if broken {
		g.metrics.count(x, code, broken)
	} else if !x.peer {
		if c.figures.code != code || c.figures.group != x.label() {
			c.figures = g.metrics.of(x.label(), code) // to find them takes longer than to count
		}
		c.figures.count(x)
	}
	if g.cfg.AccessLog {
		p := &c.request
		r := &http.Request{Method: p.method, Host: p.host, URL: &url.URL{Path: p.path}, Proto: "HTTP/1.1", RemoteAddr: c.RemoteAddr().String()}
		logAccess(g.log, x, r, code, bytes, broken)
	}
}

// rewrites reports whether an option changes headers in a way that only ServeHTTP implements.
func (g *Gate) rewrites() bool {
	return g.cfg.RewriteHost || len(g.cfg.TrustedProxies) > 0 || slices.ContainsFunc(g.cfg.Instances, func(in Instance) bool { return in.RewriteHost })
}
