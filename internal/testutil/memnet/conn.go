// SPDX-License-Identifier: Apache-2.0

package memnet

import (
	"bytes"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"
)

const (
	// latency is the one-way delay. Without it, fake time would stand still while a client sends
	// requests in a loop.
	latency = 500 * time.Microsecond
	// bufferSize is how many unread bytes block a writer.
	bufferSize = 4 << 20
	// burstSize is how much arrives at one instant. If a whole buffer did, httputil.ReverseProxy
	// could block in a write while its first flush still waits for their mutex, which stops fake
	// time.
	burstSize = 1 << 20
)

type segment struct {
	data    []byte
	arrival time.Time
}

// stream is one direction of a connection.
type stream struct {
	mu                          sync.Mutex
	changed                     sync.Cond
	segments                    []segment
	unread                      int
	readClosed, writeClosed     bool
	readDeadline, writeDeadline time.Time
	// The reader sees writeClosed at endArrives, and the writer sees readClosed at resetArrives.
	endArrives, resetArrives time.Time
}

func newStream() *stream {
	s := &stream{}
	s.changed.L = &s.mu
	return s
}

func (s *stream) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	s.changed.Broadcast()
}

// wait blocks until the stream changes, or until the first of the times that is not zero.
func (s *stream) wait(times ...time.Time) {
	var until time.Time
	for _, t := range times {
		if until.IsZero() || !t.IsZero() && t.Before(until) {
			until = t
		}
	}
	if !until.IsZero() {
		defer time.AfterFunc(time.Until(until), func() { s.update(func() {}) }).Stop()
	}
	s.changed.Wait()
}

func passed(t time.Time) bool { return !t.IsZero() && !time.Now().Before(t) }

// put queues data. Each full burst ahead of it delays it by a microsecond.
func (s *stream) put(data []byte, arrival time.Time) {
	for part := range slices.Chunk(data, burstSize) {
		delay := time.Duration(s.unread/burstSize) * time.Microsecond
		s.segments = append(s.segments, segment{part, arrival.Add(delay)})
		s.unread += len(part)
	}
	s.changed.Broadcast()
}

// take moves the bytes that have arrived into p.
func (s *stream) take(p []byte) (n int) {
	for n < len(p) && len(s.segments) > 0 && passed(s.segments[0].arrival) {
		first := &s.segments[0]
		copied := copy(p[n:], first.data)
		n += copied
		first.data = first.data[copied:]
		if len(first.data) == 0 {
			s.segments = s.segments[1:]
		}
	}
	s.unread -= n
	s.changed.Broadcast()
	return n
}

type conn struct {
	in, out       *stream
	local, remote net.Addr
	// link may be nil.
	link      *Link
	opened    time.Time
	keepAlive net.KeepAliveConfig
	// heard is when the data of the latest read arrived. in.mu guards it.
	heard time.Time
	// unacknowledged is when the oldest data is in transit. out.mu guards it.
	unacknowledged period
}

func (c *conn) LocalAddr() net.Addr  { return c.local }
func (c *conn) RemoteAddr() net.Addr { return c.remote }

func (c *conn) Read(p []byte) (int, error) {
	s := c.in
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		timesOut := c.timesOut()
		switch {
		case s.readClosed:
			return 0, opError("read", c.remote, net.ErrClosed)
		case passed(s.readDeadline):
			return 0, opError("read", c.remote, os.ErrDeadlineExceeded)
		case passed(timesOut):
			return 0, opError("read", c.remote, os.NewSyscallError("read", syscall.ETIMEDOUT))
		case len(s.segments) == 0 && passed(s.endArrives):
			return 0, io.EOF
		case len(s.segments) == 0:
			s.wait(s.readDeadline, s.endArrives, timesOut)
		case passed(s.segments[0].arrival):
			c.heard = s.segments[0].arrival
			return s.take(p), nil
		default:
			s.wait(s.segments[0].arrival, s.readDeadline, timesOut)
		}
	}
}

func (c *conn) Write(p []byte) (int, error) {
	s := c.out
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		switch {
		case s.writeClosed:
			return 0, opError("write", c.remote, net.ErrClosed)
		case passed(s.resetArrives):
			return 0, opError("write", c.remote, os.NewSyscallError("write", syscall.EPIPE))
		case passed(s.writeDeadline):
			return 0, opError("write", c.remote, os.ErrDeadlineExceeded)
		case len(p) == 0:
			return 0, nil
		case s.unread >= bufferSize:
			s.wait(s.writeDeadline)
		default:
			arrival := c.link.arrival(c.opened)
			if !c.unacknowledged.isNow() {
				c.unacknowledged = period{time.Now(), arrival}
			}
			s.put(bytes.Clone(p), arrival)
			return len(p), nil
		}
	}
}

func (c *conn) CloseWrite() error {
	c.out.update(func() {
		if !c.out.writeClosed {
			c.out.writeClosed = true
			c.out.endArrives = c.link.closeArrival(c.opened)
		}
	})
	return nil
}

func (c *conn) Close() error {
	c.in.update(func() {
		if !c.in.readClosed {
			c.in.readClosed = true
			c.in.resetArrives = c.link.closeArrival(c.opened)
		}
	})
	return c.CloseWrite()
}

func (c *conn) SetDeadline(t time.Time) error {
	_ = c.SetReadDeadline(t) // cannot fail
	return c.SetWriteDeadline(t)
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.update(func() { c.in.readDeadline = t })
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.out.update(func() { c.out.writeDeadline = t })
	return nil
}
