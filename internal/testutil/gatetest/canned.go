// SPDX-License-Identifier: Apache-2.0

package gatetest

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/hastate/hastate/internal/gate/proxy"
)

// Responses for NewCanned.
const (
	CannedOK    = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
	CannedOther = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nother"
	// HangUp ends a response after which the connection is closed.
	HangUp = "\x00"
)

// Canned is a server that answers the requests of each connection with fixed texts, in order, and
// then closes it.
type Canned struct {
	Address string
	// TLS makes it speak TLS, unless it is nil.
	TLS atomic.Pointer[tls.Config]

	responses []string

	// mu guards the fields below.
	mu       sync.Mutex
	conns    []net.Conn
	closed   int
	requests []string
}

// NewCanned starts a server that ends with the test.
func NewCanned(t *testing.T, responses ...string) *Canned {
	t.Helper()
	l := Listen(t)
	c := &Canned{Address: l.Addr().String(), responses: responses}
	var running sync.WaitGroup
	running.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			c.mu.Lock()
			c.conns = append(c.conns, conn)
			number := len(c.conns)
			c.mu.Unlock()
			running.Go(func() { c.serve(conn, number) })
		}
	})
	t.Cleanup(func() {
		_ = l.Close()
		c.mu.Lock()
		for _, conn := range c.conns {
			_ = conn.Close()
		}
		c.mu.Unlock()
		running.Wait()
	})
	return c
}

func (c *Canned) serve(conn net.Conn, number int) {
	if config := c.TLS.Load(); config != nil {
		conn = tls.Server(conn, config)
	}
	defer func() {
		_ = conn.Close()
		c.mu.Lock()
		defer c.mu.Unlock()
		c.closed++
	}()

	in := bufio.NewReader(conn)
	for _, response := range c.responses {
		r, err := http.ReadRequest(in)
		if err != nil {
			return
		}
		body, _ := io.ReadAll(r.Body)
		c.mu.Lock()
		c.requests = append(c.requests, fmt.Sprintf("%d:%s%s", number, r.URL.Path, body))
		c.mu.Unlock()

		text, last := strings.CutSuffix(response, HangUp)
		fmt.Fprint(conn, text)
		if last {
			return
		}
	}
}

// Requests lists what it got, each as the number of the connection, a colon, the path and the body.
func (c *Canned) Requests() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return strings.Join(c.requests, " ")
}

// Accepted is how many connections it has accepted.
func (c *Canned) Accepted() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.conns)
}

// Closed is how many connections it has closed.
func (c *Canned) Closed() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.closed
}

// BehindGate makes it the instance of the primary n1 in a new World.
func (c *Canned) BehindGate(t *testing.T) *Node {
	t.Helper()
	w := NewWorld(t)
	n := w.Add("n1", Tell("n1", nil), func(cfg *proxy.Config) { cfg.Instances[0].Address = c.Address })
	w.Serve(n, 7)
	return n
}
