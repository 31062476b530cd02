// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"encoding/pem"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
)

// keep writes a file.
func keep(t *testing.T, file, content string) string {
	t.Helper()
	if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// guarded answers only who has the key, and repeats a wrong one.
func guarded(key *atomic.Value, h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if got := r.Header.Get("Authorization"); got != "Bearer "+key.Load().(string) {
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusUnauthorized)
			_, _ = w.Write([]byte(`{"error":"wrong key: ` + got + `"}`))
			return
		}
		h.ServeHTTP(w, r)
	})
}

// All that is asked of a server goes with its key, which may change under way.
func TestKey(t *testing.T) {
	var key atomic.Value
	key.Store("first-key")
	s := httptest.NewServer(guarded(&key, &fake{
		answers: kept(vllmDevFake, map[string]reply{"GET /metrics": ok(vllmMetrics)}),
		missing: fastAPI,
	}))
	defer s.Close()
	file := keep(t, filepath.Join(t.TempDir(), "key"), "first-key\n")
	server := open(t, "vllm", Config{Target: s.URL, KeyFile: file})
	work := func() error {
		_, err := server.Progress(soon(t))
		return errors.Join(err, server.Canary(soon(t)), server.Sleep(soon(t)), server.Wake(soon(t)))
	}
	if probe := server.Probe(soon(t)); probe.State != ready {
		t.Errorf("with the key: %+v", probe)
	}
	if err := work(); err != nil && !errors.Is(err, ErrUnsupported) {
		t.Errorf("with the key: %v", err)
	}
	key.Store("second-key")
	probe := server.Probe(soon(t))
	if probe.Reach != Silent || !strings.Contains(probe.Reason, "401") ||
		!strings.Contains(probe.Reason, "api_key_file") {
		t.Errorf("with an old key: %+v", probe)
	}
	if err := work(); err == nil || strings.Contains(probe.Reason+err.Error(), "first-key") {
		t.Errorf("the key is told: %s; %v", probe.Reason, err)
	}
	keep(t, file, "second-key")
	if probe := server.Probe(soon(t)); probe.State != ready {
		t.Errorf("with the new key: %+v", probe)
	}
	keep(t, file, "") // it is being written
	if probe := server.Probe(soon(t)); probe.State != ready {
		t.Errorf("while the file is written: %+v", probe)
	}
}

// The key is for the server, not for another host that has its metrics.
func TestKey_InAHeaderOfItsChoice(t *testing.T) {
	for content, want := range map[string][2]string{
		"a:b":                       {"Authorization", "Bearer a:b"},
		"X-API-Key: secret\n":       {"X-Api-Key", "secret"},
		"Authorization: Api-Key ab": {"Authorization", "Api-Key ab"},
	} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get(want[0]) != want[1] {
				w.WriteHeader(http.StatusUnauthorized)
			}
		}))
		server := open(
			t,
			"rayserve",
			Config{Target: s.URL, KeyFile: keep(t, filepath.Join(t.TempDir(), "key"), content)},
		)
		if probe := server.Probe(soon(t)); strings.Contains(probe.Reason, "401") {
			t.Errorf("%q: %+v", content, probe)
		}
		s.Close()
	}
}

func TestKey_OtherHost(t *testing.T) {
	got := make(chan string, 1)
	s := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		got <- r.Header.Get("Authorization")
	}))
	defer s.Close()
	_, port, err := net.SplitHostPort(s.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	file := keep(t, filepath.Join(t.TempDir(), "key"), "k")
	for host, want := range map[string]string{"127.0.0.1": "Bearer k", "localhost": ""} {
		server := open(t, "vllm", Config{
			Target:  "http://127.0.0.1:1",
			Metrics: "http://" + host + ":" + port + "/metrics",
			KeyFile: file,
		})
		_, _ = server.Progress(soon(t)) // there are no metrics
		if key := <-got; key != want {
			t.Errorf("%s got the key %q, not %q", host, key, want)
		}
	}
}

func TestKey_WrongFile(t *testing.T) {
	dir := t.TempDir()
	for name, content := range map[string]string{
		"empty":     " \n",
		"two-words": "a b",
		"two-lines": "X-Key: a\nb",
		"long":      strings.Repeat("x", maxKey+1),
	} {
		_, err := Open("vllm", Config{Target: "http://h:1", KeyFile: keep(t, filepath.Join(dir, name), content)})
		if !errors.Is(err, hastate.ErrInvalid) ||
			!strings.Contains(err.Error(), name) ||
			strings.Contains(err.Error(), "a b") {
			t.Errorf("%s: %v", name, err)
		}
	}
	_, err := Open("grpc-health", Config{Target: "h:1", KeyFile: filepath.Join(dir, "none")})
	if !errors.Is(err, hastate.ErrInvalid) {
		t.Errorf("no file: %v", err)
	}
}

func TestKey_GRPC(t *testing.T) {
	got := make(chan []string, 1)
	s := grpc.NewServer(grpc.UnaryInterceptor(
		func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
			key := metadata.ValueFromIncomingContext(ctx, "authorization")
			got <- key
			if len(key) == 1 && key[0] != "Bearer k" {
				return nil, status.Errorf(codes.Unauthenticated, "%s is wrong", key[0])
			}
			return handler(ctx, req)
		},
	))
	grpc_health_v1.RegisterHealthServer(s, health.NewServer())
	file := keep(t, filepath.Join(t.TempDir(), "key"), "k")
	if probe := open(
		t,
		"grpc-health",
		Config{Target: listen(t, s), KeyFile: file},
	).Probe(soon(t)); probe.State != ready {
		t.Errorf("got %+v", probe)
	}
	if key := <-got; len(key) != 1 || key[0] != "Bearer k" {
		t.Errorf("the server got the key %q", key)
	}
	keep(t, file, "s3cret") // the server repeats it
	probe := open(t, "grpc-health", Config{Target: listen(t, s), KeyFile: file}).Probe(soon(t))
	if !strings.Contains(probe.Reason, "[the API key] is wrong") {
		t.Errorf("the reason is %q", probe.Reason)
	}
}

// Without its key a server is not taken for another one: only what it shows to everybody counts.
func TestRecognise_Key(t *testing.T) {
	locked := says(401, `{"error":"wrong key"}`)
	guarded := map[string]reply{"GET /health": ok(""), "GET /ping": ok(""), "GET /v1/models": locked}
	for name, f := range map[string]*fake{
		"": {answers: guarded},
		"llamacpp": {
			answers: map[string]reply{"GET /": {status: 200, header: map[string]string{"Server": "llama.cpp"}}},
			missing: locked,
		},
		"tgi": {answers: map[string]reply{"GET /info": tgiFake["GET /info"]}, missing: locked},
	} {
		got, _, err := Recognise(soon(t), Config{Target: serve(t, f)})
		if got != name || errors.Is(err, ErrKey) != (name == "") {
			t.Errorf("%q: got %q, %v", name, got, err)
		}
	}
	s := grpc.NewServer(grpc.UnaryInterceptor(
		func(context.Context, any, *grpc.UnaryServerInfo, grpc.UnaryHandler) (any, error) {
			return nil, status.Error(codes.Unauthenticated, "who are you?")
		},
	))
	grpc_health_v1.RegisterHealthServer(s, health.NewServer())
	if got, _, err := Recognise(soon(t), Config{Target: listen(t, s)}); !errors.Is(err, ErrKey) {
		t.Errorf("over gRPC: got %q, %v", got, err)
	}
}

// A certificate may be for another name than the one that the server is found under.
func TestTLS_ServerName(t *testing.T) {
	s := httptest.NewTLSServer(&fake{answers: vllmFake, missing: fastAPI})
	defer s.Close()
	ca := keep(t, filepath.Join(t.TempDir(),
		"ca.pem"), string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw})))
	probe := open(t, "vllm", Config{Target: s.URL, CAFile: ca, ServerName: "example.com"}).Probe(soon(t))
	if probe.State != ready {
		t.Errorf("got %+v", probe)
	}
}
