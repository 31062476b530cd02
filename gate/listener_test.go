// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"syscall"
	"testing"
)

// A connection that is used is not closed to make room: its next request may be on its way.
func TestConnections_UsedStay(t *testing.T) {
	w := newWorld(t)
	n := w.add("n1", echo)
	w.serve(n, 7)
	v := visit(t, n)
	for range 3 {
		v.send(request("POST", "/", "x"))
		v.receives("POST", "POST / 1")
		until(t, n.restsOnce)
	}
	until(t, n.restsOnce)
	if _, err := v.in.ReadByte(); !errors.Is(err, io.EOF) {
		t.Errorf("it stays open without a request: %v", err)
	}
}

// restsOnce does what a gate with few connections left does at each look, once there is one without a request.
func (n *node) restsOnce() error {
	idle := 0
	l := n.gate.clients
	l.mu.Lock()
	for a := range l.open {
		idle += int(a.idle.Load())
	}
	l.mu.Unlock()
	if idle == 0 {
		return errors.New("no connection is idle")
	}
	l.rest()
	return nil
}

// When no connection is left, answers end theirs: clients that ask without a pause would keep all others out.
func TestConnections_TakeTurns(t *testing.T) {
	w := newWorld(t)
	n := w.add("n1", echo, func(cfg *Config) { cfg.connections = 1 })
	w.serve(n, 7)
	busy, next := visit(t, n), visit(t, n)
	next.send(request("GET", "/next", ""))
	for last := false; !last; { // the deadline of the connection ends it
		busy.send(request("GET", "/", ""))
		last = busy.receives("GET", "GET / 0").Close
	}
	next.receives("GET", "GET /next 0")
}

// More connections than there may be wait until others are closed.
func TestLimited(t *testing.T) {
	const most, all = 2, 20
	inner, err := net.Listen("tcp", quietAddress)
	if err != nil {
		t.Fatal(err)
	}
	l := newLimited(inner, most)
	for range all {
		conn, err := net.Dial("tcp", inner.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
	}
	accepted, ended := make(chan net.Conn, all), make(chan error, 1)
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				ended <- err
				return
			}
			accepted <- conn
		}
	}()
	for left := all; left > 0; left-- {
		until(t, func() error {
			if n := len(accepted); n < min(most, left) {
				return fmt.Errorf("%d are accepted", n)
			}
			return nil
		})
		if n := len(accepted); n > most {
			t.Fatalf("%d are open", n)
		}
		conn := <-accepted
		_, _ = conn.Close(), conn.Close() // it counts once
	}
	_ = l.Close()
	if err := <-ended; !errors.Is(err, net.ErrClosed) {
		t.Errorf("it ends with %v", err)
	}
	if len(l.slots) != 0 || len(l.open) != 0 {
		t.Errorf("%d connections are counted, %d known", len(l.slots), len(l.open))
	}
}

// Who only holds connections keeps nobody out: those without a request are closed when few are left.
func TestConnections_IdleGiveWay(t *testing.T) {
	t.Parallel()
	s := httptest.NewTLSServer(http.NotFoundHandler())
	certificates := s.TLS.Certificates
	s.Close()
	for _, c := range []struct {
		name        string
		secure, two bool
	}{{"HTTP/1.1", false, false}, {"HTTP/2", false, true}, {"TLS", true, false}, {"TLS, HTTP/2", true, true}} {
		t.Run(c.name, func(t *testing.T) {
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
	w := newWorld(t)
	w.listens = func(l net.Listener) net.Listener { return &failingListener{l, 3} }
	n := w.add("n1", echo)
	w.serve(n, 7)
	if got := raw(t, n, "GET / HTTP/1.0\r\n\r\n"); !strings.HasSuffix(got, "GET / 0") {
		t.Errorf("got %q", got)
	}
}
