// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

// background sends a request whose answer the test does not wait for, until the test ends.
func background(t *testing.T, e *Engine, path string, body any) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _ = call(ctx, http.MethodPost, e.URL()+path, body) // it may end in any way
	}()
	t.Cleanup(func() {
		cancel()
		<-done
	})
}

// begun waits until the engine has so many requests.
func begun(t *testing.T, e *Engine, n int) {
	t.Helper()
	eventually(t, func() error {
		if got := e.Requests(); got.Running < n {
			return fmt.Errorf("%+v", got)
		}
		return nil
	})
}

// TestHangEngine: what each server says of its health while its engine does nothing.
func TestHangEngine(t *testing.T) {
	t.Parallel()
	for _, name := range Dialects() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := manners[name]
			cfg := Config{Dialect: name, Options: m.options}
			if name == "ollama" {
				cfg.Hurry = 1 // it replaces a runner that hangs, in time
			}
			e := start(t, cfg)
			e.fault(t, func(f *Fault) { f.Hang = HangEngine })
			switch name {
			case "tgi":
				silent(t, http.MethodGet, e.URL()+m.health, nil)
			case "sglang":
				want(t, http.MethodGet, e.URL()+m.health, nil, http.StatusServiceUnavailable, "")
			default:
				want(t, http.MethodGet, e.URL()+m.health, nil, http.StatusOK, m.text)
			}
			silent(t, http.MethodPost, e.URL()+m.ask, m.body)
			if name == "llamacpp" {
				silent(t, http.MethodGet, e.MetricsURL(), nil)
			} else if m.steps != "" && metric(t, e, m.steps) != metric(t, e, m.steps) {
				t.Error("the engine goes on")
			}
			e.fault(t, func(f *Fault) { f.Hang = "" })
			m.answers(t, e)
		})
	}
}

// TestHangEngine_VLLMGauges: requests that come while the engine hangs are in none of its gauges.
func TestHangEngine_VLLMGauges(t *testing.T) {
	t.Parallel()
	e := start(t, Config{Dialect: "vllm"})
	e.fault(t, func(f *Fault) { f.Hang = HangEngine })
	background(t, e, "/v1/chat/completions", chat("hello", 3, false))
	begun(t, e, 1)
	if n := metric(t, e, "vllm:num_requests_running") + metric(t, e, "vllm:num_requests_waiting"); n != 0 {
		t.Errorf("%v requests are shown", n)
	}
}

func TestHangAll(t *testing.T) {
	t.Parallel()
	e := start(t, Config{Dialect: "vllm"})
	want(t, http.MethodPost, e.ControlURL()+"/fault", object{"hang": "all"}, http.StatusOK, `"hang":"all"`)
	silent(t, http.MethodGet, e.URL()+"/health", nil)
	silent(t, http.MethodGet, e.MetricsURL(), nil)
	want(t, http.MethodDelete, e.ControlURL()+"/fault", nil, http.StatusOK, `"hang":""`)
	want(t, http.MethodGet, e.URL()+"/health", nil, http.StatusOK, "")
}

// The counters of Ray Serve are those of another process.
func TestHangAll_CountersAside(t *testing.T) {
	t.Parallel()
	e := start(t, Config{Dialect: "rayserve"})
	e.fault(t, func(f *Fault) { f.Hang = HangAll })
	silent(t, http.MethodGet, e.URL()+"/-/healthz", nil)
	want(t, http.MethodGet, e.MetricsURL(), nil, http.StatusOK, "ray_serve_deployment_request_counter_total")
}

// cutStream begins a long stream, does something, and checks that the client sees that the stream
// was cut.
func cutStream(t *testing.T, e *Engine, stop func()) {
	t.Helper()
	e.fault(t, func(f *Fault) { f.TokensPerSecond = 200 })
	ask := chat("hello", 100000, true)
	ask["model"] = DefaultModel
	resp, err := open(t.Context(), http.MethodPost, e.URL()+"/v1/chat/completions", ask)
	must(t, err)
	defer func() { _ = resp.Body.Close() }()
	if _, err := io.ReadFull(resp.Body, make([]byte, 500)); err != nil {
		t.Fatal(err)
	}
	stop()
	if rest, err := io.ReadAll(resp.Body); err == nil {
		t.Fatalf("the stream ended in good order: %q", rest[max(0, len(rest)-300):])
	}
	if got := e.Requests(); got.Cut != 1 || got.Requests[0].Tokens == 0 {
		t.Errorf("%+v", got)
	}
}

func TestCrash(t *testing.T) {
	t.Parallel()
	e := start(t, Config{Dialect: "openai"})
	cutStream(t, e, func() {
		// The answer may be cut too.
		_, _ = call(t.Context(), http.MethodPost, e.ControlURL()+"/fault", object{"crash": true})
		<-e.Done()
	})
	if !errors.Is(e.Err(), ErrCrashed) {
		t.Fatal(e.Err())
	}
	if _, err := call(t.Context(), http.MethodGet, e.URL()+"/v1/models", nil); err == nil {
		t.Fatal("it answers")
	}
}

// TestCut: a handler that returns because the process ends must not end its answer in good order.
func TestCut(t *testing.T) {
	t.Parallel()
	e := start(t, Config{Dialect: "openai"})
	ctx, cancel := context.WithCancel(t.Context())
	h := e.front(apiPort, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { cancel() }))
	defer func() {
		if got := recover(); got != http.ErrAbortHandler { //nolint:errorlint // net/http compares it so
			t.Errorf("it ended with %v", got)
		}
	}()
	h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil))
}

// TestStop: what SIGTERM does to a stream, by server.
func TestStop(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"vllm", "ollama"} {
		t.Run(name+" cuts", func(t *testing.T) {
			t.Parallel()
			e := start(t, Config{Dialect: name, Grace: map[string]time.Duration{"vllm": -1}[name]})
			cutStream(t, e, func() { must(t, e.Stop(t.Context())) })
		})
	}
	for name, health := range map[string]string{
		"sglang":   "/health",
		"rayserve": "/-/healthz",
		"tgi":      "/health",
		"openai":   "/v1/models",
	} {
		t.Run(name+" waits", func(t *testing.T) {
			t.Parallel()
			e := start(t, Config{Dialect: name, Fault: Fault{TokensPerSecond: 100}})
			stopped := make(chan error, 1)
			resp, err := open(t.Context(), http.MethodPost, e.URL()+"/v1/chat/completions", chat("hello", 50, true))
			must(t, err)
			defer func() { _ = resp.Body.Close() }()
			go func() { stopped <- e.Stop(context.WithoutCancel(t.Context())) }()
			must(t, e.core.until(t.Context(), func() bool { return e.core.closing }))
			if e.dialect.open {
				want(t, http.MethodGet, e.URL()+health, nil, http.StatusServiceUnavailable, "")
			}
			if got, _, whole := read(t, resp.Body, deltas); got != expected("hello", 50) || !whole {
				t.Errorf("whole %v: %q", whole, got)
			}
			must(t, <-stopped)
		})
	}
}

// TestLlama_Stop: a stream that is under way stands still, and the process waits for its client.
func TestLlama_Stop(t *testing.T) {
	t.Parallel()
	e := start(t, Config{Dialect: "llamacpp", Fault: Fault{TokensPerSecond: 200}})
	ctx, leave := context.WithCancel(t.Context())
	defer leave()
	resp, err := open(ctx, http.MethodPost, e.URL()+"/v1/chat/completions", chat("hello", 100000, true))
	must(t, err)
	defer func() { _ = resp.Body.Close() }()
	stopped := make(chan error, 1)
	go func() { stopped <- e.Stop(context.WithoutCancel(t.Context())) }()
	eventually(t, func() error {
		if resp, err := open(t.Context(), http.MethodGet, e.URL()+"/health", nil); err == nil {
			return errors.Join(errors.New("it answers"), resp.Body.Close())
		}
		return nil
	})
	read := make(chan error, 1)
	go func() {
		_, err := io.Copy(io.Discard, resp.Body)
		read <- err
	}()
	select {
	case err := <-read:
		t.Errorf("the stream has ended: %v", err)
	case err := <-stopped:
		t.Errorf("it did not wait for its client: %v", err)
	case <-time.After(100 * time.Millisecond): // both would come at once
	}
	leave()
	must(t, <-stopped)
}

// TestLlama_Sleep: to look at its work wakes it.
func TestLlama_Sleep(t *testing.T) {
	t.Parallel()
	e := start(t, Config{Dialect: "llamacpp", Options: []string{"metrics"}})
	for _, path := range []string{"/metrics", "/slots"} {
		e.fault(t, func(f *Fault) { f.Sleep = true })
		want(t, http.MethodGet, e.URL()+"/health", nil, http.StatusOK, "")
		want(t, http.MethodGet, e.URL()+"/props", nil, http.StatusOK, `"is_sleeping":true`)
		want(t, http.MethodGet, e.URL()+path, nil, http.StatusOK, "")
		want(t, http.MethodGet, e.URL()+"/props", nil, http.StatusOK, `"is_sleeping":false`)
	}
}

func TestSleep_VLLM(t *testing.T) {
	t.Parallel()
	e := start(t, Config{Dialect: "vllm"})
	want(t, http.MethodPost, e.URL()+"/sleep", nil, http.StatusNotFound, "Not Found")

	e = start(t, Config{Dialect: "vllm", Options: []string{"enable-sleep-mode"}, Fault: Fault{TokensPerSecond: 100}})
	resp, err := open(t.Context(), http.MethodPost, e.URL()+"/v1/chat/completions", chat("hello", 100000, true))
	must(t, err)
	defer func() { _ = resp.Body.Close() }()
	want(t, http.MethodPost, e.URL()+"/sleep?level=1", nil, http.StatusOK, "")
	if rest, err := io.ReadAll(resp.Body); err != nil || !strings.Contains(string(rest), `"finish_reason":"abort"`) {
		t.Fatalf("%q, %v", rest, err)
	}
	want(t, http.MethodGet, e.URL()+"/is_sleeping", nil, http.StatusOK, "true")
	want(t, http.MethodGet, e.URL()+"/health", nil, http.StatusOK, "")
	want(t, http.MethodPost, e.URL()+"/wake_up?tags=weights", nil, http.StatusOK, "")
	want(t, http.MethodGet, e.URL()+"/is_sleeping", nil, http.StatusOK, "true")
	want(t, http.MethodPost, e.URL()+"/wake_up", nil, http.StatusOK, "")
	want(t, http.MethodPost, e.URL()+"/v1/chat/completions", chat("hello", 3, false), http.StatusOK, "")

	want(t, http.MethodPost, e.URL()+"/sleep", nil, http.StatusOK, "")
	_, _ = call(t.Context(), http.MethodPost, e.URL()+"/v1/chat/completions", chat("hello", 3, false)) // it dies of it
	<-e.Done()
	if !errors.Is(e.Err(), ErrCrashed) {
		t.Fatal(e.Err())
	}
}

func TestSleep_SGLang(t *testing.T) {
	t.Parallel()
	for _, saver := range []bool{false, true} {
		options := []string{}
		if saver {
			options = append(options, "enable-memory-saver")
		}
		e := start(t, Config{Dialect: "sglang", Options: options})
		want(t, http.MethodPost, e.URL()+"/release_memory_occupation", object{}, http.StatusOK, "")
		want(t, http.MethodGet, e.URL()+"/health", nil, http.StatusOK, "")
		if e.Fault().Sleep != saver {
			t.Errorf("with a memory saver %v it sleeps %v", saver, e.Fault().Sleep)
		}
		want(t, http.MethodPost, e.URL()+"/resume_memory_occupation", object{}, http.StatusOK, "")
		want(t, http.MethodPost, e.URL()+"/generate", object{"text": "hello"}, http.StatusOK, "")
	}
}

// TestLongPrefill: the counters stand still with a request at work, and SGLang says that it is ill.
func TestLongPrefill(t *testing.T) {
	t.Parallel()
	slow := Fault{PrefillPerToken: Duration(time.Hour)}
	e := start(t, Config{Dialect: "vllm", Fault: slow})
	background(t, e, "/v1/chat/completions", chat("hello", 3, false))
	begun(t, e, 1)
	grows(t, e, "vllm:num_requests_running", 0)
	if n := metric(t, e, "vllm:iteration_tokens_total_count"); n != 0 {
		t.Errorf("%v steps", n)
	}
	want(t, http.MethodGet, e.URL()+"/health", nil, http.StatusOK, "")

	e = start(t, Config{Dialect: "sglang", Fault: slow})
	background(t, e, "/generate", object{"text": "hello"})
	begun(t, e, 1)
	want(t, http.MethodGet, e.URL()+"/health_generate", nil, http.StatusServiceUnavailable, "")
	e.fault(t, func(f *Fault) { f.PrefillPerToken = 0 }) // it ends at once, in the middle of a step
	want(t, http.MethodGet, e.URL()+"/health_generate", nil, http.StatusOK, "")
}

// TestSGLang_GaugesAreOld: num_running_reqs says for a while that something runs.
func TestSGLang_GaugesAreOld(t *testing.T) {
	t.Parallel()
	e := start(t, Config{Dialect: "sglang", Options: []string{"enable-metrics"}, Hurry: 1})
	want(
		t,
		http.MethodPost,
		e.URL()+"/generate",
		object{"text": "hello", "sampling_params": object{"max_new_tokens": 100}},
		http.StatusOK,
		"",
	)
	if n := metric(t, e, "sglang:num_running_reqs"); n != 1 {
		t.Errorf("%v run", n)
	}

	// The idle time passes.
	e.core.locked(func() { e.core.ended = e.core.ended.Add(-sglangIdle) })
	if n := metric(t, e, "sglang:num_running_reqs"); n != 0 {
		t.Errorf("%v run after the idle time", n)
	}
}

// TestSaturated: the engine works and new requests wait, or are refused as the server does it.
func TestSaturated(t *testing.T) {
	t.Parallel()
	refused := map[string]struct {
		status int
		text   string
	}{
		"tgi":        {http.StatusTooManyRequests, "overloaded"},
		"ollama":     {http.StatusServiceUnavailable, "server busy"},
		"torchserve": {http.StatusServiceUnavailable, "no worker"},
	}
	for _, name := range Dialects() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := manners[name]
			e := start(t, Config{Dialect: name, Options: m.options})
			e.fault(t, func(f *Fault) { f.Saturated = true })
			want(t, http.MethodGet, e.URL()+m.health, nil, http.StatusOK, m.text)
			if m.steps != "" {
				grows(t, e, m.steps, metric(t, e, m.steps))
			}
			if r, is := refused[name]; is {
				want(t, http.MethodPost, e.URL()+m.ask, m.body, r.status, r.text)
			} else {
				silent(t, http.MethodPost, e.URL()+m.ask, m.body)
			}
			e.fault(t, func(f *Fault) { f.Saturated = false })
			m.answers(t, e)
		})
	}
}

func TestLoadFails(t *testing.T) {
	t.Parallel()
	e := begin(t, Config{Dialect: "vllm", Fault: Fault{LoadFails: true}})
	<-e.Done()
	if !errors.Is(e.Err(), ErrNoModel) {
		t.Fatal(e.Err())
	}
	e = start(t, Config{Dialect: "triton", Models: []string{"a", "b"}, Options: []string{"explicit"}})
	load, ready := e.URL()+"/v2/repository/models/b/load", e.URL()+"/v2/models/b/ready"
	want(t, http.MethodGet, ready, nil, http.StatusBadRequest, "")
	e.fault(t, func(f *Fault) { f.LoadFails = true })
	want(t, http.MethodPost, load, nil, http.StatusBadRequest, "failed to load 'b'")
	want(t, http.MethodPost, e.URL()+"/v2/repository/index", nil, http.StatusOK, `"UNAVAILABLE"`)
	e.fault(t, func(f *Fault) { f.LoadFails = false })
	want(t, http.MethodPost, load, nil, http.StatusOK, "")
	want(t, http.MethodGet, ready, nil, http.StatusOK, "")
	want(t, http.MethodPost, e.URL()+"/v2/repository/models/b/unload", nil, http.StatusOK, "")
	want(t, http.MethodGet, ready, nil, http.StatusBadRequest, "")
	want(t, http.MethodPost, e.URL()+"/v2/repository/models/c/load", nil, http.StatusBadRequest, "not known")
	e = start(t, Config{Dialect: "triton"})
	want(t, http.MethodPost, e.URL()+"/v2/repository/models/"+DefaultModel+"/load", nil, http.StatusBadRequest,
		"not allowed")
}

// TestOllama_Load: models come and go with requests, and a runner that has died is replaced by the
// next one.
func TestOllama_Load(t *testing.T) {
	t.Parallel()
	e := start(t, Config{Dialect: "ollama", Models: []string{"a", "b"}, Fault: Fault{Digest: "sha256:wrong"}})
	generate := e.URL() + "/api/generate"
	want(t, http.MethodPost, generate, object{"model": "b"}, http.StatusOK, `"done_reason":"load"`)
	want(t, http.MethodGet, e.URL()+"/api/ps", nil, http.StatusOK, `"digest":"sha256:wrong"`)
	want(t, http.MethodPost, generate, object{"model": "b", "keep_alive": 0}, http.StatusOK, `"done_reason":"unload"`)
	r := want(t, http.MethodGet, e.URL()+"/api/ps", nil, http.StatusOK, `"name":"a"`)
	if strings.Contains(r.body, `"name":"b"`) {
		t.Error(r.body)
	}
	want(t, http.MethodPost, generate, object{"model": "c"}, http.StatusNotFound, "not found")
	e.fault(t, func(f *Fault) { f.Dead = true })
	ask := object{"model": "a", "prompt": "hello", "stream": false}
	want(t, http.MethodGet, e.URL()+"/", nil, http.StatusOK, "running")
	want(t, http.MethodGet, e.URL()+"/api/ps", nil, http.StatusOK, `"name":"a"`)
	want(t, http.MethodPost, generate, ask, http.StatusOK, `"done":true`)
}

// expires is when the model in memory will leave it.
func expires(t *testing.T, e *Engine) string {
	t.Helper()
	var list struct {
		Models []struct {
			Expires string `json:"expires_at"`
		}
	}
	must(
		t,
		json.Unmarshal(
			[]byte(want(t, http.MethodGet, e.URL()+"/api/ps", nil, http.StatusOK, "expires_at").body),
			&list,
		),
	)
	return list.Models[0].Expires
}

// TestOllama_Loading: a model that is on its way is listed, and since 0.32.4 the list waits for it.
func TestOllama_Loading(t *testing.T) {
	t.Parallel()
	slow := Config{Dialect: "ollama", Fault: Fault{LoadTime: Duration(time.Hour)}}
	e := begin(t, slow)
	<-e.Loaded()
	load := object{"model": DefaultModel}
	background(t, e, "/api/generate", load)
	must(t, e.core.until(t.Context(), func() bool { return e.core.models[DefaultModel].place == coming }))
	if first := expires(t, e); first == expires(t, e) {
		t.Error("it looks like one that is in memory")
	}
	e = begin(t, slow)
	<-e.Loaded()
	silent(t, http.MethodPost, e.URL()+"/api/generate", load)
	eventually(t, func() error { // who has asked for it is gone
		r, err := call(t.Context(), http.MethodGet, e.URL()+"/api/ps", nil)
		if err != nil || r.body != "{\"models\":[]}\n" {
			return fmt.Errorf("%q, %w", r.body, err)
		}
		return nil
	})
	slow.Options = []string{ollamaWaits}
	e = begin(t, slow)
	<-e.Loaded()
	background(t, e, "/api/generate", load)
	must(t, e.core.until(t.Context(), func() bool { return e.core.models[DefaultModel].place == coming }))
	silent(t, http.MethodGet, e.URL()+"/api/ps", nil)
	want(t, http.MethodGet, e.URL()+"/api/version", nil, http.StatusOK, "")
}

// TestOllama_LoadFails: a release says so, another one says nothing.
func TestOllama_LoadFails(t *testing.T) {
	t.Parallel()
	load := object{"model": DefaultModel}
	e := begin(t, Config{Dialect: "ollama", Fault: Fault{LoadFails: true}})
	<-e.Loaded()
	want(t, http.MethodPost, e.URL()+"/api/generate", load, http.StatusInternalServerError,
		"runner process has terminated")
	e = begin(t, Config{Dialect: "ollama", Fault: Fault{LoadFails: true}, Options: []string{ollamaMute}})
	<-e.Loaded()
	silent(t, http.MethodPost, e.URL()+"/api/generate", load)
	want(t, http.MethodGet, e.URL()+"/api/ps", nil, http.StatusOK, `"models":[]`)
}

// TestOllama_Hang: a runner that hangs is replaced by the next request, but not while it has
// others.
func TestOllama_Hang(t *testing.T) {
	t.Parallel()
	e := start(t, Config{Dialect: "ollama"})
	generate, ask := e.URL()+"/api/generate", object{"model": DefaultModel, "prompt": "hello", "stream": false}
	idle := func() { // a request ends a moment after its answer
		t.Helper()
		must(t, e.core.until(t.Context(), func() bool { return e.core.models[DefaultModel].busy == 0 }))
	}
	want(t, http.MethodPost, generate, ask, http.StatusOK, `"done":true`)
	idle()
	if at := expires(t, e); at != expires(t, e) {
		t.Error("it moves although the model is in memory and idle")
	}
	e.fault(t, func(f *Fault) { f.Hang = HangEngine })
	want(t, http.MethodPost, generate, ask, http.StatusOK, `"done":true`)

	idle()
	e.fault(t, func(f *Fault) { f.TokensPerSecond = 1 })
	at := expires(t, e)
	ask["options"] = object{"num_predict": 100} // else one answer in 32 has a single token
	background(t, e, "/api/generate", ask)
	must(t, e.core.until(t.Context(), func() bool { return e.core.models[DefaultModel].busy == 1 }))
	want(t, http.MethodPost, generate, object{"model": DefaultModel}, http.StatusOK, `"load"`)
	if expires(t, e) != at {
		t.Error("it moves although a request is under way")
	}
	e.fault(t, func(f *Fault) { f.Hang = HangEngine })
	ctx, cancel := context.WithTimeout(t.Context(), 5*e.hurried(ollamaPing))
	defer cancel()
	if r, err := call(ctx, http.MethodPost, generate, ask); err == nil {
		t.Errorf("it answers: %+v", r)
	}
}

func TestTorchServe_Models(t *testing.T) {
	t.Parallel()
	e := start(t, Config{Dialect: "torchserve", Models: []string{"a", "b"}, Options: []string{"enable-model-api"}})
	want(t, http.MethodPost, e.ManagementURL()+"/models?url=b.mar&synchronous=true", nil, http.StatusOK, "registered")
	want(t, http.MethodGet, e.ManagementURL()+"/models/b/all", nil, http.StatusOK, `"READY"`)
	want(t, http.MethodDelete, e.ManagementURL()+"/models/b", nil, http.StatusOK, "")
	want(t, http.MethodGet, e.ManagementURL()+"/models/b", nil, http.StatusNotFound, "")
	e = start(t, Config{Dialect: "torchserve"})
	want(t, http.MethodPost, e.ManagementURL()+"/models?url=b.mar", nil, http.StatusMethodNotAllowed, "")
}

func TestSGLang_Update(t *testing.T) {
	t.Parallel()
	e := start(t, Config{Dialect: "sglang", Models: []string{"a", "b"}})
	want(t, http.MethodPost, e.URL()+"/update_weights_from_disk", object{"model_path": "b"}, http.StatusOK, "true")
	want(t, http.MethodGet, e.URL()+"/get_model_info", nil, http.StatusOK, Digest("b"))
	want(t, http.MethodPost, e.URL()+"/update_weights_from_disk", object{"model_path": "c"}, http.StatusBadRequest,
		"false")
}

// TestBroken: the canary fails and the health does not.
func TestBroken(t *testing.T) {
	t.Parallel()
	for _, name := range Dialects() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := manners[name]
			e := start(t, Config{Dialect: name, Fault: Fault{Broken: DefaultModel}})
			want(t, http.MethodGet, e.URL()+m.health, nil, http.StatusOK, m.text)
			r, err := call(t.Context(), http.MethodPost, e.URL()+m.ask, m.body)
			if err != nil || r.status < 400 || !strings.Contains(r.body, "CUDA") {
				t.Fatal(r, err)
			}
			if got := e.Requests(); got.Failed != 1 {
				t.Errorf("%+v", got)
			}
		})
	}
}

func TestDead(t *testing.T) {
	t.Parallel()
	e := start(t, Config{Dialect: "vllm"})
	e.fault(t, func(f *Fault) { f.Dead = true })
	want(t, http.MethodGet, e.URL()+"/health", nil, http.StatusServiceUnavailable, "")
	want(t, http.MethodPost, e.URL()+"/v1/chat/completions", chat("hello", 3, false), http.StatusInternalServerError,
		"dead")
	e = start(t, Config{Dialect: "triton"})
	e.fault(t, func(f *Fault) { f.Dead = true })
	want(t, http.MethodGet, e.URL()+"/v2/health/ready", nil, http.StatusOK, "")
}

func TestMetricsPages(t *testing.T) {
	t.Parallel()
	e := start(t, Config{Dialect: "vllm"})
	e.fault(t, func(f *Fault) { f.Metrics = MetricsMissing })
	want(t, http.MethodGet, e.MetricsURL(), nil, http.StatusNotFound, "")
	e.fault(t, func(f *Fault) { f.Metrics = MetricsGarbage })
	want(t, http.MethodGet, e.MetricsURL(), nil, http.StatusOK, "it works!")
	e.fault(t, func(f *Fault) { f.Metrics = MetricsEndless })
	resp, err := open(t.Context(), http.MethodGet, e.MetricsURL(), nil)
	must(t, err)
	defer func() { _ = resp.Body.Close() }()
	if n, err := io.CopyN(io.Discard, resp.Body, 8<<20); err != nil {
		t.Fatalf("%d bytes: %v", n, err)
	}
}
