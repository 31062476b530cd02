// SPDX-License-Identifier: Apache-2.0

package front

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"
)

// askTimeout bounds one request. The longest stream takes less.
const askTimeout = 5 * time.Minute

// Request is one that is sent many times. It costs the client little, so that what is measured is the server.
type Request struct {
	bytes []byte
	// want is how long the body of the answer must be.
	want int64
	// word, if set, must be in the body instead: routers rewrite it.
	word []byte
}

func newRequest(method, target string, body []byte, want int64) Request {
	head := fmt.Sprintf("%s %s HTTP/1.1\r\nHost: bench.example\r\nUser-Agent: bench\r\nAccept: */*\r\n", method, target)
	if body != nil {
		head += fmt.Sprintf("Content-Type: application/json\r\nContent-Length: %d\r\n", len(body))
	}
	return Request{bytes: append([]byte(head+"\r\n"), body...), want: want}
}

// Small is a request of 200 bytes with an answer of about as many.
func Small() Request {
	return newRequest(http.MethodPost, smallPath, bytes.Repeat([]byte("x"), 200), int64(len(smallAnswer)))
}

// Upload sends a body.
func Upload(size int) Request {
	return newRequest(http.MethodPost, uploadPath, make([]byte, size), int64(len(fmt.Sprint(size))))
}

// Stream is answered with so many bytes, in chunks of 32 KiB: size is rounded down to those.
func Stream(size int) Request {
	n := size / piece
	return newRequest(http.MethodGet, fmt.Sprintf("%s?n=%d", streamPath, n), nil, int64(n)*piece)
}

// Events is answered with so many server-sent events.
func Events(n int) Request {
	return newRequest(http.MethodGet, fmt.Sprintf("%s?n=%d", eventsPath, n), nil, int64(n)*int64(len(event)))
}

// Completion is a request of 200 bytes that is answered with a short stream of events.
func Completion() Request {
	const n = 4
	return newRequest(http.MethodPost, fmt.Sprintf("%s?n=%d", eventsPath, n), bytes.Repeat([]byte("x"), 200), n*int64(len(event)))
}

// Conn is a connection of one client. It belongs to one goroutine.
type Conn struct {
	conn net.Conn
	r    *bufio.Reader
	buf  []byte
	// timeout bounds one request.
	timeout time.Duration
	// FirstByte is how long the last request waited for the first byte of the response body.
	FirstByte time.Duration
}

// Dial connects to a front.
func (f *Front) Dial(ctx context.Context) (*Conn, error) { return f.dial(ctx, 64<<10) }

func (f *Front) dial(ctx context.Context, bufferBytes int) (*Conn, error) {
	dial := new(net.Dialer).DialContext
	if f.client != nil {
		dial = (&tls.Dialer{Config: f.client}).DialContext
	}
	conn, err := dial(ctx, "tcp", f.Address)
	if err != nil {
		return nil, err
	}
	return &Conn{conn: conn, r: bufio.NewReaderSize(conn, bufferBytes), buf: make([]byte, bufferBytes), timeout: askTimeout}, nil
}

// Close closes the connection.
func (c *Conn) Close() error { return c.conn.Close() }

// Ask sends a request and reads the whole answer, which must be the one that is wanted. The connection is of no use after
// an error.
func (c *Conn) Ask(q Request) error {
	began := time.Now()
	if err := c.conn.SetDeadline(began.Add(c.timeout)); err != nil {
		return err
	}
	if _, err := c.conn.Write(q.bytes); err != nil {
		return err
	}
	res, err := http.ReadResponse(c.r, nil)
	if err != nil {
		return err
	}
	got, begin := int64(0), ""
	for err == nil {
		n := 0
		n, err = res.Body.Read(c.buf)
		if got == 0 {
			c.FirstByte = time.Since(began)
		}
		if got += int64(n); res.StatusCode != http.StatusOK || q.word != nil {
			begin += string(c.buf[:n])
		}
	}
	switch {
	case !errors.Is(err, io.EOF):
		return fmt.Errorf("after %d bytes of the answer: %w", got, err)
	case res.StatusCode != http.StatusOK:
		return &statusError{status: res.StatusCode, closes: res.Close, body: begin}
	case q.word == nil && got != q.want || !bytes.Contains([]byte(begin), q.word):
		return fmt.Errorf("answer %s with %d bytes, not %d: %.500s", res.Status, got, q.want, begin)
	case res.Close:
		return errNotKept
	}
	return nil
}

var errNotKept = errors.New("the connection is not kept: every request would pay for a new one")

// statusError is a whole response with another status than 200.
type statusError struct {
	status int
	// closes is set if the connection ends with it.
	closes bool
	body   string
}

func (e *statusError) Error() string { return fmt.Sprintf("status %d: %.500s", e.status, e.body) }
