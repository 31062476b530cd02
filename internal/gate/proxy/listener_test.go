// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// When no connection is left, answers end theirs: clients that ask without a pause would keep all
// others out.
func TestConnections_TakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Echo, func(cfg *proxy.Config) { cfg.SetConnections(1) })
		w.Serve(n, 7)
		busy, next := gatetest.Visit(t, n), gatetest.Visit(t, n)
		next.Send(gatetest.RawRequest("GET", "/next", ""))
		last := false
		for !last { // the deadline of the connection ends it
			busy.Send(gatetest.RawRequest("GET", "/", ""))
			last = busy.Receives("GET", "GET / 0").Close
		}
		next.Receives("GET", "GET /next 0")
	})
}

// Who only holds connections keeps nobody out: those without a request are closed when few are
// left.
func TestConnections_IdleGiveWay(t *testing.T) {
	s := httptest.NewTLSServer(http.NotFoundHandler())
	certificates := s.TLS.Certificates
	s.Close()
	for _, c := range []struct {
		name        string
		secure, two bool
	}{{"HTTP/1.1", false, false}, {"HTTP/2", false, true}, {"TLS", true, false}, {"TLS, HTTP/2", true, true}} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := gatetest.NewWorld(t)
				n := w.Add("n1", gatetest.Tell("n1", nil), func(cfg *proxy.Config) {
					cfg.SetConnections(4)
					if c.secure {
						cfg.TLS = &tls.Config{Certificates: certificates}
					}
				})
				w.Serve(n, 7)
				for range 9 {
					client, protocols, scheme := gatetest.Browser(t), new(http.Protocols), "http://"
					protocols.SetHTTP1(!c.two)
					protocols.SetHTTP2(c.two && c.secure)
					protocols.SetUnencryptedHTTP2(c.two && !c.secure)
					transport := client.Transport.(*http.Transport)
					transport.Protocols = protocols
					if c.secure {
						scheme, transport.TLSClientConfig = "https://", &tls.Config{InsecureSkipVerify: true}
					}
					res, err := client.Post(scheme+n.Address+"/", "text/plain", http.NoBody)
					if err != nil {
						t.Fatal(err)
					}
					if _, err := io.Copy(io.Discard, res.Body); err != nil {
						t.Error(err)
					}
					_ = res.Body.Close()
					if (res.ProtoMajor == 2) != c.two {
						t.Errorf("it is HTTP/%d", res.ProtoMajor)
					}
				}
			})
		})
	}
}

// failingListener runs out of file descriptors for its first Accept calls.
type failingListener struct {
	net.Listener
	fails int
}

func (l *failingListener) Accept() (net.Conn, error) {
	l.fails--
	if l.fails >= 0 {
		return nil, &net.OpError{Op: "accept", Err: os.NewSyscallError("accept4", syscall.EMFILE)}
	}
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return struct{ net.Conn }{conn}, nil // a listener need not return *net.TCPConn
}

func TestRun_SurvivesAcceptErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		w.WrapListener = func(l net.Listener) net.Listener { return &failingListener{l, 3} }
		n := w.Add("n1", gatetest.Echo)
		w.Serve(n, 7)
		if got := gatetest.AskRaw(t, n, "GET / HTTP/1.0\r\n\r\n"); !strings.HasSuffix(got, "GET / 0") {
			t.Errorf("got %q", got)
		}
	})
}
