// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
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
	transport := &http.Transport{DialContext: dialContext, Protocols: two}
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
	other.gate.shared.Limits.HoldTime = 1 // it may not become right
	w.serve(other, 4)
	if res, text := ask(t, other, "GET", "/", ""); res.StatusCode != http.StatusServiceUnavailable {
		t.Errorf("a server with another name was believed: %d %s", res.StatusCode, text)
	}
}
