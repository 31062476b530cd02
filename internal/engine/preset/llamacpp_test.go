// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestLlama_Asleep: reading the counters would wake it, and a token does.
func TestLlama_Asleep(t *testing.T) {
	f := &fake{
		answers: kept(llamaFake, map[string]reply{"GET /metrics": ok(llamaMetrics), "POST /v1/completions": ok(`{}`)}),
	}
	asleep := false
	f.on = func(request string) {
		if request == "GET /metrics" || request == "POST /v1/completions" {
			asleep = false
		}
		f.answers["GET /props"] = ok(
			map[bool]string{true: `{"is_sleeping":true}`, false: `{"is_sleeping":false}`}[asleep],
		)
	}
	s := open(t, "llamacpp", Config{Target: serve(t, f)})
	want := func(state pb.InstanceState, steps uint64, running uint32) {
		t.Helper()
		if l := s.Probe(soon(t)); l.State != state {
			t.Errorf("got %+v, want %v", l, state)
		}
		if p, err := s.Progress(soon(t)); err != nil || p.Steps != steps || p.Running != running {
			t.Errorf("got %+v, %v; want %d steps and %d requests", p, err, steps, running)
		}
	}
	want(ready, 250, 1)
	f.mu.Lock()
	asleep = true
	f.mu.Unlock()
	want(warm, 250, 0)
	want(warm, 250, 0)
	if err := s.Silence(soon(t)); err != nil {
		t.Errorf("one that sleeps has no work: %v", err)
	}
	want(warm, 250, 0)
	if err := s.Wake(soon(t)); err != nil {
		t.Error(err)
	}
	want(ready, 250, 1)
}

// TestLlama_ReadWhileProbing: neither the first reading of the counters nor one beside a probe wakes
// a server that sleeps.
func TestLlama_ReadWhileProbing(t *testing.T) {
	f := &fake{
		answers: kept(llamaFake, map[string]reply{
			"GET /metrics": ok(llamaMetrics),
			"GET /props":   ok(`{"is_sleeping":true}`),
		}),
		missing: fastAPI,
	}
	var s Server
	var reads atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/props" && reads.Add(1) == 2 { // in the second probe
			if _, err := s.Progress(r.Context()); err != nil {
				t.Error(err)
			}
		}
		f.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	s = open(t, "llamacpp", Config{Target: server.URL})
	if _, err := s.Progress(soon(t)); err != nil || f.got("GET /metrics") {
		t.Errorf("the first reading wakes it: %v", err)
	}
	if l := s.Probe(soon(t)); l.State != warm || f.got("GET /metrics") {
		t.Errorf("a reading beside a probe wakes it: %+v", l)
	}
}

// TestLlama_Router: it has counters for each model in memory, and refuses to show those of others,
// or its own.
func TestLlama_Router(t *testing.T) {
	f := &fake{answers: kept(llamaFake, map[string]reply{
		"GET /models": ok(
			`{"data":[{"id":"a","status":{"value":"unloaded"}},{"id":"b","status":{"value":"sleeping"}}]}`,
		),
		"GET /metrics":         says(400, `{"error":{"code":400,"message":"model name is missing from the request"}}`),
		"GET /metrics?model=a": says(400, `{"error":{"code":400,"message":"model is not loaded"}}`),
		"GET /metrics?model=c": ok(llamaMetrics),
		"GET /metrics?model=d": ok(llamaMetrics),
		"POST /v1/completions": ok(`{}`),
	})}
	s := open(t, "llamacpp", Config{Target: serve(t, f)})
	s.Probe(soon(t))
	if p, err := s.Progress(soon(t)); err != nil || p != (Progress{}) {
		t.Errorf("nothing is loaded: got %+v, %v", p, err)
	}
	if err := s.Silence(soon(t)); err != nil {
		t.Errorf("nothing is loaded: %v", err)
	}
	err := s.Wake(soon(t))
	if err != nil || f.body("POST /v1/completions") != `{"max_tokens":1,"model":"b","prompt":"a","temperature":0}` {
		t.Errorf("it asks %s: %v", f.body("POST /v1/completions"), err)
	}
	if err := s.Load(soon(t), &pb.ModelRef{Name: "b"}); err != nil {
		t.Errorf("one that sleeps need only be woken: %v", err)
	}
	f.mu.Lock()
	f.answers["GET /models"] = ok(
		`{"data":[{"id":"a","status":{"value":"unloaded"}},{"id":"c","status":{"value":"loaded"}},{"id":"d","status":{"value":"loaded"}}]}`,
	)
	f.mu.Unlock()
	if err := s.Silence(soon(t)); err == nil {
		t.Error("one that works is silent")
	}
	if p, err := s.Progress(soon(t)); err != nil || p.Steps != 500 || p.Running != 2 || p.Queued != 4 {
		t.Errorf("two are loaded: got %+v, %v", p, err)
	}
}

// TestLlama_RouterFailed: a model whose process has died makes a server FAILED; one that could not
// be loaded may be tried again.
func TestLlama_RouterFailed(t *testing.T) {
	f := &fake{answers: kept(llamaFake, map[string]reply{"GET /props?model=a": ok(`{}`)})}
	s := open(t, "llamacpp", Config{Target: serve(t, f), Model: "a"})
	const unloaded, died = `{"value":"unloaded"}`, `{"value":"unloaded","failed":true,"exit_code":1}`
	for i, c := range []struct {
		status string
		want   pb.InstanceState
	}{
		{unloaded, live},
		{died, live},
		{died, live},
		{`{"value":"loading"}`, loading},
		{`{"value":"loaded"}`, ready},
		{died, failed},
		{died, failed},
		{unloaded, live},
		{died, live},
	} {
		f.mu.Lock()
		f.answers["GET /models"] = ok(`{"data":[{"id":"a","status":` + c.status + `}]}`)
		f.mu.Unlock()
		if l := s.Probe(soon(t)); l.State != c.want {
			t.Errorf("%d: %s: got %+v, want %v", i, c.status, l, c.want)
		}
	}
}
