// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"bufio"
	"crypto/tls"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// After a long answer, what is too much is still in the socket, not in the buffer of the transport.
func TestSurplus_AfterLongAnswer(t *testing.T) {
	// This uses real sockets, because the gate peeks into the socket for the surplus.
	t.Parallel()
	l := gatetest.Listen(t)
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
					_, _ = io.WriteString(conn,
						"HTTP/1.1 200 OK\r\nContent-Length: 60000\r\n\r\n"+long+
							"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nSECRET")
				}
			}()
		}
	}()
	n := gatetest.NewWorld(t).Add("n1", http.NotFoundHandler())
	var wrong atomic.Int64
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			for range 500 {
				r, err := http.NewRequestWithContext(
					t.Context(),
					http.MethodGet,
					"http://"+l.Addr().String(),
					http.NoBody,
				)
				if err != nil {
					t.Error(err)
					return
				}
				res, err := n.ServerSide.Transports.HTTP1.RoundTrip(r)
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

// llama-server closes its connection after a stream without saying so. Here its FIN comes only
// after the next request.
func TestReuse_NotAfterStreamWithKeepAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const stream = "HTTP/1.1 200 OK\r\nKeep-Alive: timeout=5, max=100\r\nContent-Type: text/event-stream\r\n" +
			"Transfer-Encoding: chunked\r\n\r\n" +
			"e\r\ndata: [DONE]\n\n\r\n0\r\n\r\n"
		v := gatetest.Visit(t, gatetest.NewCanned(t, stream, gatetest.HangUp).BehindGate(t))
		for _, size := range []int{1, buffer.SmallBody + 1} {
			for range 3 {
				v.Send(gatetest.RawRequest("POST", "/", strings.Repeat("x", size)))
				v.Receives("POST", "data: [DONE]\n\n")
			}
		}
	})
}

// uvicorn closes its connection after the 500 for an exception, without saying so.
func TestReuse_NotAfterAnException(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const exception = "HTTP/1.1 500 Internal Server Error\r\nContent-Length: 6\r\n\r\nraised"
		v := gatetest.Visit(t, gatetest.NewCanned(t, exception, gatetest.HangUp).BehindGate(t))
		for range 3 {
			v.Send(gatetest.RawRequest("POST", "/", "x"))
			v.Receives("POST", "raised")
		}
	})
}

// What a server sends beyond an answer is not the answer to the next client, not even if that asks
// before the transport has seen it.
func TestSurplus(t *testing.T) {
	// This uses real sockets, because the gate peeks into the socket for the surplus.
	s := httptest.NewTLSServer(http.NotFoundHandler())
	certificates, roots := s.TLS.Certificates, s.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs
	s.Close()
	for name, secure := range map[string]*tls.Config{"plain": nil, "TLS": {RootCAs: roots, ServerName: "example.com"}} {
		t.Run(name, func(t *testing.T) {
			c := gatetest.NewCanned(
				t,
				gatetest.CannedOK+"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nSECRET",
				gatetest.CannedOK,
			)
			if secure != nil {
				c.TLS.Store(&tls.Config{Certificates: certificates})
			}
			w := gatetest.NewWorld(t)
			n := w.Add("n1", http.NotFoundHandler(), func(cfg *proxy.Config) {
				cfg.Instances[0].Address, cfg.Instances[0].TLS = c.Address, secure
			})
			get := func(trace *httptrace.ClientTrace) string {
				r, err := http.NewRequestWithContext(
					httptrace.WithClientTrace(t.Context(), trace),
					http.MethodGet,
					"http://"+c.Address,
					http.NoBody,
				)
				if err != nil {
					t.Error(err)
					return ""
				}
				res, err := n.ServerSide.Transports.HTTP1.RoundTrip(r)
				if err != nil {
					t.Error(err)
					return ""
				}
				defer res.Body.Close()
				text, err := io.ReadAll(res.Body)
				if err != nil {
					t.Error(err)
				}
				return string(text)
			}
			sent, second := make(chan struct{}), make(chan string, 1)
			offered := func(error) { // the transport looks for more when this returns
				go func() {
					second <- get(&httptrace.ClientTrace{
						WroteRequest: func(httptrace.WroteRequestInfo) { close(sent) },
					})
				}()
				select {
				case <-sent:
				case <-time.After(100 * time.Millisecond): // it waits, as it should
				}
			}
			for i, text := range []string{get(&httptrace.ClientTrace{PutIdleConn: offered}), <-second} {
				if text != "ok" {
					t.Errorf("client %d got %q", i+1, text)
				}
			}
		})
	}
}
