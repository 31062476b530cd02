// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"net/url"
	"slices"
	"sync"
	"syscall"
	"time"
)

const (
	// quickBody is the largest body of a request that is sent as a whole. It fits into the buffers of any socket: to
	// write it never waits for a server that answers before it reads.
	quickBody = 16 << 10
	// answerHeaders bounds the headers of an answer, as http.Transport does.
	answerHeaders = 10 << 20
)

var errAnswerHeaders = fmt.Errorf("the response headers are longer than %d bytes", answerHeaders)

// quick sends small requests over HTTP/1.1 connections that have no goroutines: whoever sends a request reads its answer.
// http.Transport has two for each, so that a body can be sent while it is answered, and to wake them costs more
// than all else that a gate does. What is written and read is made by net/http here as there. It is for plaintext only.
type quick struct {
	dial dialFunc
	idle time.Duration

	// mu guards all below.
	mu sync.Mutex
	// free are the connections that carry nothing, by host, the one used last at the end.
	free   map[string][]*line
	closed bool
}

// line is one connection. It belongs to one request, or to nobody.
type line struct {
	net.Conn
	host string
	r    *bufio.Reader
	w    *bufio.Writer
	raw  syscall.RawConn
	// left is how much may be read; free is since when it carries nothing.
	left int64
	free time.Time
}

// newQuick keeps connections that carry nothing for idle.
func newQuick(idle time.Duration, dial dialFunc) *quick {
	return &quick{dial: dial, idle: idle, free: map[string][]*line{}}
}

// takes reports whether a request can go this way. It waits until the body is here.
func (q *quick) takes(r *http.Request) bool {
	if r.ContentLength < 0 || r.ContentLength > quickBody || r.Header.Get("Upgrade") != "" || r.Header.Get("Expect") != "" {
		return false
	}
	a, ok := r.Body.(*attempt)
	if !ok {
		return true // there is none, or it is in memory
	}
	content, ok := a.gather(r.ContentLength)
	if ok {
		r.Body = io.NopCloser(bytes.NewReader(content)) // net/http sends only such types in one packet with the headers
	}
	return ok
}

// RoundTrip implements http.RoundTripper for requests that it takes.
func (q *quick) RoundTrip(r *http.Request) (*http.Response, error) {
	ctx := r.Context()
	l := q.reuse(r.URL.Host)
	if l == nil {
		var err error
		if l, err = q.connect(ctx, r.URL.Host); err != nil {
			return nil, err
		}
	}
	a := &answer{from: q, line: l, ctx: ctx, unwatch: context.AfterFunc(ctx, func() { _ = l.Close() })}
	if ctx.Err() != nil {
		// Nothing may be sent any more, such as after the end of a lease. It is as if there were no connection.
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: a.end(ctx.Err())}
	}
	res, err := l.ask(r)
	if err != nil {
		return nil, a.end(err)
	}
	a.body, a.again = res.Body, !res.Close && !closesAfter(res)
	if res.Body == http.NoBody {
		_ = a.end(io.EOF)
		return res, nil
	}
	res.Body = a
	return res, nil
}

// ask sends a request and reads the headers of its answer.
func (l *line) ask(r *http.Request) (*http.Response, error) {
	// After a socket error the server may still have responded early. If not, the read fails too.
	if err, flushErr := r.Write(l.w), l.w.Flush(); err != nil && flushErr == nil {
		return nil, err
	}
	for trace := httptrace.ContextClientTrace(r.Context()); ; {
		l.left = answerHeaders
		res, err := http.ReadResponse(l.r, r)
		if err != nil {
			return nil, err
		}
		l.left = math.MaxInt64
		if code := res.StatusCode; code/100 != 1 || code == http.StatusSwitchingProtocols {
			res.Close = res.Close || code < http.StatusOK // Gate.send refuses it
			return res, nil
		}
		if trace != nil && trace.Got1xxResponse != nil {
			_ = trace.Got1xxResponse(res.StatusCode, textproto.MIMEHeader(res.Header)) // the reverse proxy's never fails
		}
	}
}

// Read is for the buffer.
func (l *line) Read(p []byte) (int, error) {
	if l.left <= 0 {
		return 0, errAnswerHeaders
	}
	n, err := l.Conn.Read(p[:min(int64(len(p)), l.left)])
	l.left -= int64(n)
	return n, err
}

// quiet reports whether the server has neither closed the connection nor said what nobody has asked, and nobody has cut it.
func (l *line) quiet() bool {
	if l.r.Buffered() > 0 {
		return false
	}
	open := false
	err := l.raw.Read(func(fd uintptr) bool {
		open = nothingIn(fd)
		return true
	})
	return err == nil && open
}

// reuse finds a free connection; nil: there is none.
func (q *quick) reuse(host string) *line {
	for l := q.last(host); l != nil; l = q.last(host) {
		if time.Since(l.free) < q.idle && l.quiet() {
			return l
		}
		_ = l.Close() // it is of no use
	}
	return nil
}

// connect makes a connection.
func (q *quick) connect(ctx context.Context, host string) (*line, error) {
	address := host
	if _, _, err := net.SplitHostPort(host); err != nil {
		address = net.JoinHostPort(host, "80") // as http.Transport has it
	}
	conn, err := q.dial(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	if w, ok := conn.(*observed); ok {
		conn = w.Conn // quiet checks for surplus itself
	}
	l := &line{Conn: conn, host: host}
	l.r, l.w = bufio.NewReader(l), bufio.NewWriter(conn)
	plain, ok := conn.(syscall.Conn)
	if !ok {
		return l, nil // it carries one request
	}
	l.raw, err = plain.SyscallConn()
	return l, err
}

// probe reports why another gate does not answer. The kernel of its host takes connections also while its node hangs, so that it is asked
// what net/http answers by itself.
func (q *quick) probe(ctx context.Context, host string) error {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	l, err := q.connect(ctx, host)
	if err != nil {
		return err
	}
	defer func() { _ = l.Close() }() // it is for this alone
	defer context.AfterFunc(ctx, func() { _ = l.SetDeadline(past) })()
	if _, err = l.ask(&http.Request{Method: http.MethodOptions, URL: &url.URL{Opaque: "*"}, Host: "gate", Close: true}); err != nil {
		return &net.OpError{Op: "dial", Net: "tcp", Err: err} // nothing else was sent
	}
	return nil
}

func (q *quick) last(host string) (l *line) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if n := len(q.free[host]); n > 0 {
		l = q.free[host][n-1]
		q.free[host] = slices.Delete(q.free[host], n-1, n)
	}
	return l
}

// put takes a connection back whose answer was read to its end.
func (q *quick) put(l *line) bool {
	l.free = time.Now()
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed || l.raw == nil || len(q.free[l.host]) >= idleConnections {
		return false
	}
	q.free[l.host] = append(q.free[l.host], l)
	return true
}

// expire closes what was free for too long.
func (q *quick) expire(now time.Time) {
	q.discard(func(l *line) bool { return now.Sub(l.free) >= q.idle })
}

// close closes all that is free, and all others when their answers end.
func (q *quick) close() {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	q.discard(func(*line) bool { return true })
}

// discard closes free connections.
func (q *quick) discard(old func(*line) bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for host, free := range q.free {
		q.free[host] = slices.DeleteFunc(free, func(l *line) bool {
			gone := old(l)
			if gone {
				_ = l.Close() // plaintext: it does not block
			}
			return gone
		})
		if len(q.free[host]) == 0 {
			delete(q.free, host)
		}
	}
}

// answer is the body of one, and ends the use of its connection.
type answer struct {
	from *quick
	line *line
	ctx  context.Context
	// unwatch ends the watch for the end of ctx, which closes the connection even if no read is in progress.
	unwatch func() bool
	body    io.ReadCloser
	// again: the server keeps the connection.
	again bool
	// over is how it ended.
	over error
}

// Read implements io.Reader.
func (a *answer) Read(p []byte) (int, error) {
	if a.over != nil {
		return 0, a.over
	}
	n, err := a.body.Read(p)
	if err != nil {
		err = a.end(err)
	}
	return n, err
}

// Close implements io.Closer. What was not read by then ends with the connection.
func (a *answer) Close() error {
	if a.over == nil {
		_ = a.end(http.ErrBodyReadAfterClose)
	}
	return nil
}

// end gives the connection back after io.EOF and closes it after all else. It returns why the answer has ended.
func (a *answer) end(err error) error {
	whole, cut := a.body != nil && errors.Is(err, io.EOF), !a.unwatch()
	if cut && !whole {
		err = context.Cause(a.ctx)
	}
	if cut || !whole || !a.again || !a.from.put(a.line) {
		_ = a.line.Close()
	}
	a.over = err
	return err
}
