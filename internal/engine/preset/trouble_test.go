// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hastate/hastate"
)

// endless writes what chunk repeats for as long as somebody reads.
func endless(t *testing.T, chunk string) string {
	t.Helper()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		block := strings.Repeat(chunk, 1+(64<<10)/len(chunk))
		for {
			if _, err := io.WriteString(w, block); err != nil {
				return
			}
		}
	}))
	t.Cleanup(s.Close)
	return s.URL
}

func TestEndlessAnswers(t *testing.T) {
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	for chunk, want := range map[string]error{
		"a_metric 1\n":  hastate.ErrLimit,
		"# a comment\n": hastate.ErrLimit,
		"x":             errNoText,
	} {
		// Megabytes take a busy machine seconds.
		s := open(t, "vllm", Config{Target: endless(t, chunk), Timeout: time.Minute})
		if _, err := s.Progress(t.Context()); !errors.Is(err, want) {
			t.Errorf("%q: metrics without an end: got %v, want %v", chunk, err, want)
		}
		if probe := s.Probe(t.Context()); probe.Reach != Silent || !strings.Contains(probe.Reason, "larger than") {
			t.Errorf("%q: health without an end: got %+v", chunk, probe)
		}
	}
	runtime.ReadMemStats(&after)
	if grown := after.TotalAlloc - before.TotalAlloc; grown > 3*(8*maxAnswer) {
		t.Errorf("reading them took %d bytes", grown)
	}
}

func TestMetricsThatAreNone(t *testing.T) {
	for _, page := range []string{
		"<html><body>Sign in</body></html>", `{"error":"no"}`, "\x1f\x8b\x08\x00garbage",
		"vllm:num_requests_running{a=\"b 3\n", "vllm:num_requests_running three\n",
	} {
		_, err := open(t, "vllm", Config{
			Target: serve(t, &fake{answers: map[string]reply{"GET /metrics": ok(page)}}),
		}).Progress(soon(t))
		if !errors.Is(err, errNoText) {
			t.Errorf("%q: got %v", page, err)
		}
	}
}

func TestRedirectsAreNotFollowed(t *testing.T) {
	f := &fake{
		answers: map[string]reply{"GET /health": {status: 307, header: map[string]string{"Location": "/health"}}},
	}
	url := serve(t, f)
	for _, c := range []struct{ preset, target string }{{"vllm", url}, {"http", url + "/health"}} {
		probe := open(t, c.preset, Config{Target: c.target}).Probe(soon(t))
		// For a plain server, any response counts.
		if (probe.Reach == Silent) != (c.preset == "vllm") || !strings.Contains(probe.Reason, "not followed") {
			t.Errorf("%s: got %+v", c.preset, probe)
		}
	}
	count := 0
	for _, r := range f.asked {
		if r == "GET /health" {
			count++
		}
	}
	if count != 2 {
		t.Errorf("a redirect was followed: %v", f.asked)
	}
}

func TestTLS(t *testing.T) {
	s := httptest.NewUnstartedServer(&fake{answers: vllmFake, missing: fastAPI})
	s.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError) // refused handshakes
	s.StartTLS()
	t.Cleanup(s.Close)
	ca := filepath.Join(t.TempDir(), "ca.pem")
	err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}), 0o600)
	if err != nil {
		t.Fatal(err)
	}
	plain := serve(t, &fake{answers: vllmFake})
	_, port, _ := net.SplitHostPort(s.Listener.Addr().String())
	for _, c := range []struct {
		name string
		cfg  Config
		text string
	}{
		{"unknown authority", Config{Target: s.URL}, "set the CA file to that CA's certificate"},
		{"another name", Config{Target: "https://localhost:" + port, CAFile: ca}, "for another name"},
		{"another address", Config{Target: s.URL, CAFile: ca, ServerName: "127.0.0.9"}, "for another name"},
		{"no TLS", Config{Target: strings.Replace(plain, "http://", "https://", 1)}, "use http://"},
		{"right", Config{Target: s.URL, CAFile: ca}, "GET /health: 200"},
	} {
		if probe := open(t, "vllm", c.cfg).Probe(soon(t)); !strings.Contains(probe.Reason, c.text) {
			t.Errorf("%s: got %+v, want %q", c.name, probe, c.text)
		}
	}
	_, err = Open("vllm", Config{Target: s.URL, CAFile: filepath.Join(t.TempDir(), "none")})
	if !errors.Is(err, hastate.ErrInvalid) {
		t.Errorf("no such file: got %v", err)
	}
}

// A certificate that is trusted by itself is renewed now and then: the node need not be started
// anew for that.
func TestTLS_Renewed(t *testing.T) {
	s := httptest.NewUnstartedServer(&fake{answers: vllmFake, missing: fastAPI})
	s.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError) // refused handshakes
	s.StartTLS()
	t.Cleanup(s.Close)
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	before := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err := x509.CreateCertificate(rand.Reader, before, before, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	inPEM := func(der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	}
	ca := keep(t, filepath.Join(t.TempDir(), "ca.pem"), inPEM(der))
	server := open(t, "vllm", Config{Target: s.URL, CAFile: ca})
	if probe := server.Probe(soon(t)); probe.Reach != Silent {
		t.Errorf("with the certificate before: %+v", probe)
	}
	for _, content := range []string{inPEM(s.Certificate().Raw), ""} { // empty: it is being written
		keep(t, ca, content)
		_ = server.Close() // its connections
		if probe := server.Probe(soon(t)); probe.State != ready {
			t.Errorf("with the new one in %q: %+v", content, probe)
		}
	}
}

// A server that accepts and never answers is silent as soon as the time is over, for every call.
func TestNoAnswer(t *testing.T) {
	t.Parallel()
	url := serve(t, &fake{missing: hangs})
	for _, name := range Names() {
		if name == "tcp" {
			continue
		}
		t.Run(name, func(t *testing.T) {
			target := url
			if name == "grpc-health" {
				target = strings.TrimPrefix(url, "http://")
			}
			s := open(t, name, Config{Target: target, Timeout: 50 * time.Millisecond})
			begin := time.Now()
			if probe := s.Probe(t.Context()); probe.Reach != Silent || probe.Reason == "" {
				t.Errorf("got %+v", probe)
			}
			_, err := s.Progress(t.Context())
			for i, err := range []error{err, s.Canary(t.Context()), s.Sleep(t.Context()), s.Silence(t.Context())} {
				if err == nil {
					t.Errorf("call %d was a success", i)
				}
			}
			if took := time.Since(begin); took > 5*time.Second {
				t.Errorf("five calls took %v", took)
			}
		})
	}
}

// Probes several times a second must not cost a connection each.
func TestConnectionsAreUsedAgain(t *testing.T) {
	var conns atomic.Int32
	s := httptest.NewUnstartedServer(&fake{
		answers: kept(vllmDevFake, map[string]reply{"GET /metrics": ok(vllmMetrics)}),
		missing: fastAPI,
	})
	s.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateNew {
			conns.Add(1)
		}
	}
	s.Start()
	t.Cleanup(s.Close)
	server := open(t, "vllm", Config{Target: s.URL})
	for range 20 {
		if probe := server.Probe(soon(t)); probe.State != ready {
			t.Fatalf("got %+v", probe)
		}
		if _, err := server.Progress(soon(t)); err != nil {
			t.Fatal(err)
		}
	}
	if n := conns.Load(); n != 1 {
		t.Errorf("%d connections for 20 probes", n)
	}
}

func TestWrongConfiguration(t *testing.T) {
	for _, c := range []struct {
		preset string
		cfg    Config
		err    error
		text   string
	}{
		{"vlm", Config{Target: "http://h:1"}, hastate.ErrNotFound, "vllm, sglang, triton"},
		{"vllm", Config{Target: "127.0.0.1:8000"}, hastate.ErrInvalid, "http://127.0.0.1:8000"},
		{"vllm", Config{Target: "ftp://h"}, hastate.ErrInvalid, "is not a URL"},
		{"vllm", Config{Target: "http://h:1", Timeout: -1}, hastate.ErrInvalid, "negative"},
		{"tcp", Config{Target: "http://h:1"}, hastate.ErrInvalid, "host:port"},
		{"grpc-health", Config{Target: "h"}, hastate.ErrInvalid, "host:port"},
	} {
		s, err := Open(c.preset, c.cfg)
		if s != nil || !errors.Is(err, c.err) || !strings.Contains(err.Error(), c.text) {
			t.Errorf("%s %+v: got %v", c.preset, c.cfg, err)
		}
	}
}

// What a preset says of itself has to be what its server does.
func TestPresetsTellTheTruth(t *testing.T) {
	url := serve(t, &fake{})
	for _, name := range Names() {
		p, err := Find(name)
		if err != nil {
			t.Fatal(err)
		}
		if p.About == "" || p.Versions == "" || p.Source == "" || p.Probe == "" || len(p.Traps) == 0 {
			t.Errorf("%s does not say all: %+v", name, p)
		}
		target := url
		switch name {
		case "tcp", "grpc-health":
			target = strings.TrimPrefix(url, "http://")
		}
		s := open(t, name, Config{Target: target})
		_, err = s.Progress(soon(t))
		for call, got := range map[string]struct {
			how string
			err error
		}{
			"progress": {p.Progress, err},
			"canary":   {p.Canary, s.Canary(soon(t))},
			"sleep":    {p.Sleep, s.Sleep(soon(t))},
			"silence":  {p.Silence, s.Silence(soon(t))},
		} {
			if got.how == "" && !errors.Is(got.err, ErrUnsupported) {
				t.Errorf("%s says that it has no %s, and it answers %v", name, call, got.err)
			}
		}
	}
}
