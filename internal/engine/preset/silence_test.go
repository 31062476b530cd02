// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate"
)

// vllmWork is a page of vLLM's metrics with so many requests.
func vllmWork(running int) reply {
	return ok(fmt.Sprintf(
		"vllm:iteration_tokens_total_count 5\nvllm:num_requests_running %d\nvllm:num_requests_waiting 0\n",
		running,
	))
}

// orders are the requests that change something.
func (f *fake) orders() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Compact(slices.DeleteFunc(slices.Clone(f.asked), func(r string) bool {
		return strings.HasPrefix(r, "GET")
	}))
}

func TestSilenceOfVLLM(t *testing.T) {
	f := &fake{
		answers: map[string]reply{
			"POST /pause":  ok(`{"status":"paused"}`),
			"POST /resume": ok(`{"status":"resumed"}`),
			"GET /metrics": vllmWork(3),
		},
	}
	paused := 0
	f.on = func(request string) {
		if strings.HasPrefix(request, "POST /pause") {
			paused++
			if paused == 2 { // what was running ends a little later
				f.answers["GET /metrics"] = vllmWork(0)
			}
		}
	}
	if err := open(t, "vllm", Config{Target: serve(t, f)}).Silence(soon(t)); err != nil {
		t.Fatal(err)
	}
	if got := f.orders(); !slices.Equal(got, []string{"POST /pause?mode=abort", "POST /resume"}) || paused < 3 {
		t.Errorf("got %v with %d pauses, want two probes without work before the server goes on", got, paused)
	}
}

// What still works is not silent, and must not go on.
func TestSilenceIsVerified(t *testing.T) { synctest.Test(t, silenceIsVerified) }

func silenceIsVerified(t *testing.T) {
	t.Helper()
	f := &fake{answers: map[string]reply{"POST /pause": ok(""), "POST /resume": ok(""), "GET /metrics": vllmWork(1)}}
	err := offline(t, "vllm", f).Silence(briefly(t))
	if !errors.Is(err, hastate.ErrOutcomeUnknown) || f.got("POST /resume") {
		t.Errorf("got %v after %v", err, f.orders())
	}
	f = &fake{
		answers: map[string]reply{
			"POST /abort_request": ok(""),
			"GET /v1/loads":       ok(`{"loads":[{"num_running_reqs":1,"num_waiting_reqs":0}]}`),
		},
	}
	if err := offline(t, "sglang", f).Silence(briefly(t)); !errors.Is(err, hastate.ErrOutcomeUnknown) {
		t.Errorf("sglang: got %v", err)
	}
}

func TestSilence(t *testing.T) {
	for _, c := range []struct {
		name, preset string
		answers      map[string]reply
		missing      string
	}{
		{"no development mode", "vllm", vllmFake, "VLLM_SERVER_DEV_MODE=1"},
		{
			"ends it",
			"sglang",
			map[string]reply{
				"POST /abort_request": ok(""),
				"GET /v1/loads":       ok(`{"loads":[{"num_running_reqs":0,"num_waiting_reqs":0}]}`),
			},
			"",
		},
		{"cannot be verified", "sglang", map[string]reply{"POST /abort_request": ok("")}, "/v1/loads"},
		{
			"idle",
			"llamacpp",
			map[string]reply{
				"GET /metrics": ok(
					"llamacpp:n_decode_total 1\nllamacpp:requests_processing 0\nllamacpp:requests_deferred 0\n",
				),
			},
			"",
		},
		{"busy", "llamacpp", map[string]reply{"GET /metrics": ok(llamaMetrics)}, "1 requests running, 2 queued"},
		{"no metrics", "llamacpp", nil, "--metrics"},
		{
			"router, a request waits for its model",
			"llamacpp",
			kept(llamaFake, map[string]reply{"GET /models": ok(`{"data":[{"id":"a","status":{"value":"loading"}}]}`)}),
			"1 queued",
		},
		{"busy", "tgi", map[string]reply{"GET /metrics": ok(tgiMetrics)}, "no API to abort"},
		{"idle", "tgi", map[string]reply{"GET /metrics": ok(""), "POST /generate": ok(`{}`)}, ""},
		{
			"idle, and hangs",
			"tgi",
			map[string]reply{"GET /metrics": ok(""), "POST /generate": not(500)},
			"a canary failed",
		},
		{"none", "ollama", nil, "no API to abort"},
		{"none", "triton", nil, "no API to abort"},
		{"none", "mlserver", nil, "no API to abort"},
		{"none", "openai", nil, "no API to abort"},
	} {
		t.Run(c.preset+"/"+c.name, func(t *testing.T) {
			err := open(t, c.preset, Config{Target: serve(t, &fake{answers: c.answers})}).Silence(soon(t))
			if (err != nil) != (c.missing != "") ||
				err != nil && (!errors.Is(err, ErrUnsupported) || !strings.Contains(err.Error(), c.missing)) {
				t.Errorf("got %v, want %q", err, c.missing)
			}
		})
	}
}

func TestSleepAndWake(t *testing.T) {
	f := &fake{
		answers: kept(vllmDevFake, map[string]reply{
			"POST /sleep":   ok(""),
			"POST /wake_up": ok(""),
			"POST /resume":  ok(""),
		}),
	}
	f.on = func(request string) {
		switch request {
		case "POST /sleep?level=1":
			f.answers["GET /is_sleeping"], f.answers["GET /is_paused"] = ok(`{"is_sleeping":true}`), ok(
				`{"is_paused":true}`,
			)
		case "POST /wake_up":
			f.answers["GET /is_sleeping"] = ok(`{"is_sleeping":false}`)
		case "POST /resume":
			f.answers["GET /is_paused"] = ok(`{"is_paused":false}`)
		}
	}
	s := open(t, "vllm", Config{Target: serve(t, f)})
	if err := s.Sleep(soon(t)); err != nil || s.Probe(soon(t)).State != warm {
		t.Errorf("sleep: %v, %+v", err, s.Probe(soon(t)))
	}
	if err := s.Wake(soon(t)); err != nil || s.Probe(soon(t)).State != ready {
		t.Errorf("wake: %v, %+v", err, s.Probe(soon(t)))
	}
	f.mu.Lock()
	f.on = nil // a server without --enable-sleep-mode says yes and does nothing
	f.mu.Unlock()
	err := s.Sleep(soon(t))
	if !errors.Is(err, ErrUnsupported) || !strings.Contains(err.Error(), "--enable-sleep-mode") {
		t.Errorf("got %v", err)
	}
}

func TestSleepOfSGLang(t *testing.T) {
	f := &fake{answers: kept(sglangFake, map[string]reply{
		"GET /server_info":                ok(`{"enable_memory_saver":false}`),
		"POST /abort_request":             ok(""),
		"GET /v1/loads":                   ok(`{"loads":[{}]}`),
		"POST /release_memory_occupation": ok("null"),
		"POST /resume_memory_occupation":  ok("null"),
	})}
	s := open(t, "sglang", Config{Target: serve(t, f)})
	if err := s.Sleep(soon(t)); !errors.Is(err, ErrUnsupported) || len(f.orders()) != 0 {
		t.Errorf("without the setting: got %v after %v", err, f.orders())
	}
	f.mu.Lock()
	f.answers["GET /server_info"] = ok(`{"enable_memory_saver":true}`)
	f.mu.Unlock()
	if err := s.Sleep(soon(t)); !errors.Is(err, ErrUnsupported) || len(f.orders()) != 0 {
		t.Errorf("without a backup of the weights: got %v after %v", err, f.orders())
	}
	f.mu.Lock()
	f.answers["GET /server_info"] = ok(`{"enable_memory_saver":true,"enable_weights_cpu_backup":true}`)
	f.mu.Unlock()
	if err := s.Sleep(soon(t)); err != nil || s.Probe(soon(t)).State != warm {
		t.Errorf("sleep: %v, %+v", err, s.Probe(soon(t)))
	}
	f.mu.Lock()
	ready200 := f.answers["GET /ready"]
	f.answers["GET /ready"], f.answers["GET /health"] = reply{status: 503}, reply{status: 503}
	f.mu.Unlock()
	if l := s.Probe(soon(t)); l.State != warm {
		t.Errorf("a sleeping server was asked for its health, which generates a token: %+v", l)
	}
	f.mu.Lock()
	f.answers["GET /ready"] = ready200
	f.mu.Unlock()
	// Releasing memory while requests run brings the scheduler down.
	if got := f.orders(); !slices.Equal(got, []string{"POST /abort_request", "POST /release_memory_occupation"}) {
		t.Errorf("got %v", got)
	}
	if err := s.Wake(soon(t)); err != nil || s.Probe(soon(t)).State != ready {
		t.Errorf("wake: %v, %+v", err, s.Probe(soon(t)))
	}
}
