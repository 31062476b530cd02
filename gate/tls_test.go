// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

// addSecure starts a node whose instance takes requests by TLS.
func addSecure(w *world, id, name string, handler http.Handler) *node {
	s := httptest.NewUnstartedServer(handler)
	s.EnableHTTP2 = true
	s.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError) // refused handshakes
	s.StartTLS()
	w.t.Cleanup(s.Close)
	trusted := x509.NewCertPool()
	trusted.AddCert(s.Certificate())
	n := w.add(id, handler, func(c *Config) {
		c.Instances[0].Address = s.Listener.Addr().String()
		c.Instances[0].TLS = &tls.Config{RootCAs: trusted, ServerName: name, MinVersion: tls.VersionTLS12}
	})
	return n
}

// askGRPC sends what a gate takes for a call of gRPC.
func askGRPC(t *testing.T, n *node) string {
	t.Helper()
	two := new(http.Protocols)
	two.SetUnencryptedHTTP2(true)
	transport := &http.Transport{Protocols: two}
	defer transport.CloseIdleConnections()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+n.address+"/", strings.NewReader("x"))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/grpc")
	req.Header.Set("Authorization", "Bearer client")
	res, err := transport.RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// TestInstanceTLS: the certificate is checked, and what a client sends to be let in reaches the server.
func TestInstanceTLS(t *testing.T) {
	w := newWorld(t)
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, r.Proto+" "+r.Header.Get("Authorization")) // the client may have gone
		if r.TLS == nil {
			_, _ = io.WriteString(w, " in plaintext")
		}
	})
	n := addSecure(w, "n1", "example.com", handler)
	w.serve(n, 3)
	if _, text := ask(t, n, "GET", "/", "", "Authorization", "Bearer client"); text != "HTTP/1.1 Bearer client" {
		t.Errorf("the server saw %q", text)
	}
	if _, text := ask(t, n, "POST", "/", "{}", "Authorization", "Bearer client"); text != "HTTP/1.1 Bearer client" {
		t.Errorf("the server saw %q", text)
	}
	if text := askGRPC(t, n); text != "HTTP/2.0 Bearer client" {
		t.Errorf("a gRPC server saw %q", text)
	}
	other := addSecure(w, "n2", "other.example", handler)
	other.gate.cfg.Limits.HoldTime = 1 // it may not become right
	w.serve(other, 4)
	if res, text := ask(t, other, "GET", "/", ""); res.StatusCode != http.StatusServiceUnavailable {
		t.Errorf("a server with another name was believed: %d %s", res.StatusCode, text)
	}
}

// corked keeps what is written while hold is set.
type corked struct {
	net.Conn
	hold bool
	kept []byte
}

func (c *corked) Write(p []byte) (int, error) {
	if !c.hold {
		return c.Conn.Write(p)
	}
	c.kept = append(c.kept, p...)
	return len(p), nil
}

// Records that arrive together are read together, and an incomplete one neither delays them nor is lost.
func TestUpstream_ReadsBufferedRecords(t *testing.T) {
	s := httptest.NewTLSServer(http.NotFoundHandler())
	certificates := s.TLS.Certificates
	s.Close()
	l, err := net.Listen("tcp", quietAddress)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	socket, err := dialObserved(t.Context(), new(net.Dialer), l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	_ = socket.SetDeadline(time.Now().Add(patienceOfTests))
	cork := &corked{Conn: accepted}
	server, shaken := tls.Server(cork, &tls.Config{Certificates: certificates, SessionTicketsDisabled: true}), make(chan error, 1)
	go func() { shaken <- server.Handshake() }()
	secure, err := handshake(t.Context(), socket, &tls.Config{InsecureSkipVerify: true})
	if err = errors.Join(err, <-shaken); err != nil {
		t.Fatal(err)
	}
	cork.hold = true
	for _, record := range []string{"a", "b", "c"} {
		_, _ = io.WriteString(server, record)
	}
	c, split, p := &upstream{Conn: secure}, len(cork.kept)-3, make([]byte, 10)
	for i, part := range [][]byte{cork.kept[:split], cork.kept[split:]} {
		_, _ = accepted.Write(part)
		if n, err := c.Read(p); err != nil || string(p[:n]) != []string{"ab", "c"}[i] {
			t.Errorf("read %d: %q, %v", i, p[:n], err)
		}
	}
}
