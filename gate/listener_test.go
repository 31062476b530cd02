// SPDX-License-Identifier: Apache-2.0

package gate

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
)

// When no connection is left, answers end theirs: clients that ask without a pause would keep all others out.
func TestConnections_TakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", echo, func(cfg *Config) { cfg.connections = 1 })
		w.serve(n, 7)
		busy, next := visit(t, n), visit(t, n)
		next.send(rawRequest("GET", "/next", ""))
		for last := false; !last; { // the deadline of the connection ends it
			busy.send(rawRequest("GET", "/", ""))
			last = busy.receives("GET", "GET / 0").Close
		}
		next.receives("GET", "GET /next 0")
	})
}

// Who only holds connections keeps nobody out: those without a request are closed when few are left.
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
				w := newWorld(t)
				n := w.add("n1", tell("n1", nil), func(cfg *Config) {
					cfg.connections = 4
					if c.secure {
						cfg.TLS = &tls.Config{Certificates: certificates}
					}
				})
				w.serve(n, 7)
				for range 9 {
					client, protocols, scheme := browser(t), new(http.Protocols), "http://"
					protocols.SetHTTP1(!c.two)
					protocols.SetHTTP2(c.two && c.secure)
					protocols.SetUnencryptedHTTP2(c.two && !c.secure)
					transport := client.Transport.(*http.Transport)
					transport.Protocols = protocols
					if c.secure {
						scheme, transport.TLSClientConfig = "https://", &tls.Config{InsecureSkipVerify: true}
					}
					res, err := client.Post(scheme+n.address+"/", "text/plain", http.NoBody)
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
	if l.fails--; l.fails >= 0 {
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
		w := newWorld(t)
		w.listens = func(l net.Listener) net.Listener { return &failingListener{l, 3} }
		n := w.add("n1", echo)
		w.serve(n, 7)
		if got := raw(t, n, "GET / HTTP/1.0\r\n\r\n"); !strings.HasSuffix(got, "GET / 0") {
			t.Errorf("got %q", got)
		}
	})
}
