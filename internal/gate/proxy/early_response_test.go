// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// stalled is a connection that takes the beginning of a request, and no more until it is closed.
type stalled struct {
	net.Conn
	writes atomic.Int32
	full   chan struct{}
	closed chan struct{}
	close  func()
}

func (c *stalled) Write(p []byte) (int, error) {
	if c.writes.Add(1) == 1 {
		return c.Conn.Write(p)
	}
	close(c.full)
	<-c.closed
	return 0, net.ErrClosed
}

func (c *stalled) Close() error {
	c.close()
	return c.Conn.Close()
}

// An instance may answer before it has read the request. What its client then sends of that, and
// the next request right behind it, must not meet in net/http: that would end the node.
func TestEarlyAnswer_NextRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		full := make(chan struct{})
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/early" {
				<-full
				w.Header().Set("Connection", "close") // else net/http reads the rest first
			}
			_, _ = io.WriteString(w, "ok")
		}))
		transport, first := n.ServerSide.Transports.HTTP1.Transport, true
		dial := transport.DialContext
		transport.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := dial(ctx, network, address)
			if err != nil || !first {
				return conn, err
			}
			first = false
			closed := make(chan struct{})
			return &stalled{Conn: conn, full: full, closed: closed, close: sync.OnceFunc(func() { close(closed) })}, nil
		}
		w.Serve(n, 7)
		v := gatetest.Visit(t, n)
		const size, rest = 20000, 100
		v.Send("POST /early HTTP/1.1\r\nHost: h\r\nTE: trailers\r\nContent-Length: 20000\r\n\r\n" +
			strings.Repeat("x", size-rest))
		res := v.Receives("POST", "ok")
		// It comes when the handler is over, or is refused.
		_, _ = io.WriteString(v.Conn,
			strings.Repeat("x", rest)+
				"POST /next HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n")
		if more, _ := io.ReadAll(v.Reader); !res.Close || len(more) > 0 {
			t.Errorf("the client may send more: %v, and gets %q", res.Header, more)
		}
	})
}

// A client that has its answer, and never sends the rest of its request, does not keep the
// connection.
func TestEarlyAnswer_RestNeverComes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Connection", "close")
			_, _ = io.WriteString(w, "ok")
		}), func(cfg *proxy.Config) { cfg.Limits.Slow = 100 * time.Millisecond })
		w.Serve(n, 7)
		for _, odd := range []string{"", "TE: trailers\r\n"} { // by one way to net/http, and the other
			v := gatetest.Visit(t, n)
			v.Send("POST / HTTP/1.1\r\nHost: h\r\n" + odd + "Content-Length: 20000\r\n\r\nx")
			v.Receives("POST", "ok")
			if _, err := v.Reader.ReadByte(); os.IsTimeout(err) {
				t.Errorf("after %q the gate waits on", odd)
			}
		}
	})
}

// A client that sends its whole upload before it reads still gets a response that came early.
func TestEarlyAnswer_ReachesUploader(t *testing.T) {
	// This uses real sockets, because the in-memory network has no resets.
	t.Parallel()
	const refusal = "HTTP/1.1 401 Unauthorized\r\nConnection: close\r\nContent-Length: 9\r\n\r\nwrong key"
	upload := strings.Repeat("x", 24<<20) // more than the sockets buffer
	server := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn, buffered, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer conn.Close() // with unread input this is a reset
		_, _ = io.WriteString(conn, refusal)
		if r.URL.Path == "/discards" {
			_, _ = io.Copy(io.Discard, buffered)
		}
	})
	w := gatetest.NewWorld(t)
	primary := w.Add("n1", server)
	w.Serve(primary, 7)
	var clients sync.WaitGroup
	defer clients.Wait()
	for _, entry := range []*gatetest.Node{primary, w.Add("n2", nil)} {
		for path, want := range map[string]int{"/discards": 401, "/resets": 401, proxy.OwnAPI + "Refused": 400} {
			v := gatetest.Visit(t, entry)
			clients.Go(func() {
				_, sendErr := io.Copy(v.Conn, io.MultiReader(
					strings.NewReader(fmt.Sprintf("POST %s HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n",
						path, len(upload))),
					strings.NewReader(upload)))
				res, err := http.ReadResponse(v.Reader, nil)
				if sendErr != nil || err != nil || res.StatusCode != want {
					t.Errorf("%s through %s: sending: %v; response: %v, %v", path, entry.ID, sendErr, res, err)
				}
			})
		}
	}
}
