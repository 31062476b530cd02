// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/gate/internal/balance"
)

// visitor is a client that has one connection.
type visitor struct {
	t    *testing.T
	conn net.Conn
	in   *bufio.Reader
}

func visit(t *testing.T, n *node) *visitor {
	t.Helper()
	conn, err := dial(n.address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(patienceOfTests)); err != nil {
		t.Fatal(err)
	}
	return &visitor{t, conn, bufio.NewReader(conn)}
}

func (v *visitor) send(text string) {
	v.t.Helper()
	if _, err := io.WriteString(v.conn, text); err != nil {
		v.t.Fatal(err)
	}
}

// receives reads an answer. method is that of its request.
func (v *visitor) receives(method, want string) *http.Response {
	v.t.Helper()
	res, err := http.ReadResponse(v.in, &http.Request{Method: method})
	if err != nil {
		v.t.Fatal(err)
	}
	text, err := io.ReadAll(res.Body)
	if err != nil || string(text) != want {
		v.t.Fatalf("%s %q %v, not %q", res.Status, text, err, want)
	}
	return res
}

func rawRequest(method, path, body string) string {
	return fmt.Sprintf("%s %s HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n%s", method, path, len(body), body)
}

// echo answers with what it was asked.
var echo = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	_, _ = io.WriteString(w, fmt.Sprint(r.Method, " ", r.URL.Path, " ", len(body)))
})

// visitAgain is a client that has had an answer: there is a connection to the instance that its next request can use.
func visitAgain(t *testing.T, n *node) *visitor {
	t.Helper()
	v := visit(t, n)
	v.send(rawRequest("GET", "/first", ""))
	if res, err := http.ReadResponse(v.in, nil); err != nil {
		t.Fatal(err)
	} else if _, err := io.Copy(io.Discard, res.Body); err != nil {
		t.Fatal(err)
	}
	return v
}

// canned is an instance that answers the requests of each connection with texts, one after the other, and then closes it.
type canned struct {
	address string
	// secure has it speak TLS; nil: plaintext.
	secure atomic.Pointer[tls.Config]
	// mu guards all below.
	mu    sync.Mutex
	conns []net.Conn
	seen  []string
	// closed counts connections.
	closed int
}

func newCanned(t *testing.T, answers ...string) *canned {
	t.Helper()
	l := listen(t)
	c := &canned{address: l.Addr().String()}
	var all sync.WaitGroup
	t.Cleanup(func() {
		l.Close()
		c.mu.Lock()
		for _, conn := range c.conns {
			conn.Close()
		}
		c.mu.Unlock()
		all.Wait()
	})
	all.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			c.mu.Lock()
			c.conns = append(c.conns, conn)
			n := len(c.conns)
			c.mu.Unlock()
			all.Go(func() { c.serve(conn, n, answers) })
		}
	})
	return c
}

func (c *canned) serve(conn net.Conn, n int, answers []string) {
	if c := c.secure.Load(); c != nil {
		conn = tls.Server(conn, c)
	}
	defer func() {
		conn.Close()
		c.mu.Lock()
		defer c.mu.Unlock()
		c.closed++
	}()
	in := bufio.NewReader(conn)
	for _, text := range answers {
		r, err := http.ReadRequest(in)
		if err != nil {
			return
		}
		body, _ := io.ReadAll(r.Body)
		c.mu.Lock()
		c.seen = append(c.seen, fmt.Sprintf("%d:%s%s", n, r.URL.Path, body))
		c.mu.Unlock()
		text, last := strings.CutSuffix(text, hangUp)
		fmt.Fprint(conn, text)
		if last {
			return
		}
	}
}

func (c *canned) requests() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return strings.Join(c.seen, " ")
}

// hangUp ends a text after which the connection is closed.
const hangUp = "\x00"

const (
	okay  = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
	other = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nother"
)

// before is an instance with a gate before it.
func (c *canned) before(t *testing.T) *node {
	t.Helper()
	w := newWorld(t)
	n := w.add("n1", tell("n1", nil), func(cfg *Config) { cfg.Instances[0].Address = c.address })
	w.serve(n, 7)
	return n
}

// pausing lets a test do something in the moment in which the gate looks who is to get a request.
type pausing struct {
	// next is how many looks are left till then.
	next atomic.Int64
	// old: what it sees then is what was true before.
	old          bool
	here, onward chan struct{}
}

func newPausing() *pausing { return &pausing{here: make(chan struct{}), onward: make(chan struct{})} }

func (p *pausing) in(cfg *Config) {
	lease := cfg.Instances[0].Lease
	cfg.Instances[0].Lease = func() (uint64, bool) {
		epoch, ok := lease()
		if p.next.Add(-1) == 0 {
			p.here <- struct{}{}
			<-p.onward
			if !p.old {
				return lease()
			}
		}
		return epoch, ok
	}
}

// private returns a field that one of the halves does not export.
func private[T any](owner any, path ...string) *T {
	v := reflect.ValueOf(owner).Elem()
	for _, name := range path {
		v = v.FieldByName(name)
	}
	return reflect.NewAt(v.Type(), v.Addr().UnsafePointer()).Interface().(*T)
}

func (n *node) counter(name string) *prometheus.CounterVec {
	return *private[*prometheus.CounterVec](n.gate.client, "metrics", name)
}

func (n *node) pool() []balance.Server {
	servers, _ := n.gate.client.Pool("default")
	return servers
}

func (n *node) queued() int {
	length, _ := n.gate.client.Queued("default")
	return length
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)
