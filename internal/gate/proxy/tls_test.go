// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// addSecure starts a node whose instance takes requests by TLS.
func addSecure(t *testing.T, w *gatetest.World, id, name string, handler http.Handler) *gatetest.Node {
	t.Helper()
	s := httptest.NewUnstartedServer(handler)
	s.EnableHTTP2 = true
	s.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError) // refused handshakes
	s.StartTLS()
	t.Cleanup(s.Close)
	trusted := x509.NewCertPool()
	trusted.AddCert(s.Certificate())
	n := w.Add(id, handler, func(c *proxy.Config) {
		c.Instances[0].Address = s.Listener.Addr().String()
		c.Instances[0].TLS = &tls.Config{RootCAs: trusted, ServerName: name, MinVersion: tls.VersionTLS12}
	})
	return n
}

// askGRPC sends what a gate takes for a call of gRPC.
func askGRPC(t *testing.T, n *gatetest.Node) string {
	t.Helper()
	two := new(http.Protocols)
	two.SetUnencryptedHTTP2(true)
	transport := &http.Transport{DialContext: gatetest.DialContext, Protocols: two}
	defer transport.CloseIdleConnections()
	req, err := http.NewRequestWithContext(
		t.Context(), http.MethodPost, "http://"+n.Address+"/", strings.NewReader("x"),
	)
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

// TestInstanceTLS: the certificate is checked, and what a client sends to be let in reaches the
// server.
func TestInstanceTLS(t *testing.T) {
	// This uses real sockets, because the gate reads TLS records through its own socket type.
	w := gatetest.NewWorld(t)
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, r.Proto+" "+r.Header.Get("Authorization")) // the client may have gone
		if r.TLS == nil {
			_, _ = io.WriteString(w, " in plaintext")
		}
	})
	n := addSecure(t, w, "n1", "example.com", handler)
	w.Serve(n, 3)
	_, text := gatetest.Ask(t, n, "GET", "/", "", "Authorization", "Bearer client")
	if text != "HTTP/1.1 Bearer client" {
		t.Errorf("the server saw %q", text)
	}
	if _, text := gatetest.Ask(t, n, "POST", "/", "{}", "Authorization",
		"Bearer client"); text != "HTTP/1.1 Bearer client" {
		t.Errorf("the server saw %q", text)
	}
	if text := askGRPC(t, n); text != "HTTP/2.0 Bearer client" {
		t.Errorf("a gRPC server saw %q", text)
	}
	other := addSecure(t, w, "n2", "other.example", handler)
	other.Shared.Limits.HoldTime = 1 // it may not become right
	w.Serve(other, 4)
	if res, text := gatetest.Ask(t, other, "GET", "/", ""); res.StatusCode != http.StatusServiceUnavailable {
		t.Errorf("a server with another name was believed: %d %s", res.StatusCode, text)
	}
}

// certificate is one that nobody has signed.
func certificate() tls.Certificate {
	pair := httptest.NewUnstartedServer(nil)
	pair.StartTLS()
	defer pair.Close()
	return pair.TLS.Certificates[0]
}

// Between gates that serve TLS each is known by its certificate.
func TestTLS(t *testing.T) {
	// This uses real sockets, because the gate reads TLS records through its own socket type.
	cert := certificate()
	secure := func(c *proxy.Config) {
		c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
	}
	w := gatetest.NewWorld(t)
	n1, entry := w.Add("n1", gatetest.Tell("n1", nil), secure), w.Add("n2", nil, secure)
	w.Serve(n1, 7)
	for _, two := range []bool{false, true} {
		transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: two}
		defer transport.CloseIdleConnections()
		res, err := (&http.Client{Transport: transport}).Get("https://" + entry.Address)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(res.Body)
		res.Body.Close()
		if err != nil || string(text) != "n1 epoch=7 group=default " || (res.ProtoMajor == 2) != two {
			t.Errorf("%s %q, %v", res.Proto, text, err)
		}
	}
}
