// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bufio"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/gate/internal/buffer"
)

// After a long answer, what is too much is still in the socket, not in the buffer of the transport.
func TestSurplus_AfterLongAnswer(t *testing.T) {
	t.Parallel()
	l := listen(t)
	defer l.Close()
	long := strings.Repeat("x", 60000)
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				in := bufio.NewReader(conn)
				for {
					if _, err := http.ReadRequest(in); err != nil {
						return
					}
					_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\nContent-Length: 60000\r\n\r\n"+long+"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nSECRET")
				}
			}()
		}
	}()
	n := newWorld(t).add("n1", http.NotFoundHandler())
	var wrong atomic.Int64
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			for range 500 {
				r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+l.Addr().String(), http.NoBody)
				if err != nil {
					t.Error(err)
					return
				}
				res, err := n.gate.server.Transports.HTTP1.RoundTrip(r)
				if err != nil {
					t.Error(err)
					return
				}
				if text, err := io.ReadAll(res.Body); err != nil || string(text) != long {
					wrong.Add(1)
				}
				_ = res.Body.Close()
			}
		})
	}
	all.Wait()
	if n := wrong.Load(); n > 0 {
		t.Errorf("%d of 2000 have got another answer", n)
	}
}

// llama-server closes its connection after a stream without saying so. Here its FIN comes only after the next request.
func TestReuse_NotAfterStreamWithKeepAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const stream = "HTTP/1.1 200 OK\r\nKeep-Alive: timeout=5, max=100\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n" +
			"e\r\ndata: [DONE]\n\n\r\n0\r\n\r\n"
		v := visit(t, newCanned(t, stream, hangUp).before(t))
		for _, size := range []int{1, buffer.SmallBody + 1} {
			for range 3 {
				v.send(rawRequest("POST", "/", strings.Repeat("x", size)))
				v.receives("POST", "data: [DONE]\n\n")
			}
		}
	})
}
