// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/warm"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func newServer(in Instance) *Server {
	cfg := &exchange.Config{Cluster: new(routing.View)}
	return New(cfg, []Instance{in}, warm.Limits{}, nil).Server(in.Group)
}

func TestWaitingOf(t *testing.T) {
	for sent, want := range map[int]int{0: 0, 1: 0, 8: 0, 9: 1, 11: 3, 20: 3} {
		if got := waitingOf(sent, InstanceStatus{Running: 8, Queued: 3}); got != want {
			t.Errorf("%d of %d requests wait, want %d", got, sent, want)
		}
	}
}

func TestCapacity_ByServerKind(t *testing.T) {
	const workers = `"internal_states":[{"effective_max_running_requests_per_dp":8},{"effective_max_running_requests_per_dp":8}]`
	for name, c := range map[string]struct {
		kind, path, body      string
		setting, queued, want int
	}{
		"llama.cpp with a queue": {"llamacpp", "/props", `{"total_slots":4}`, 0, 1, 4},
		"SGLang, data parallel":  {"sglang", "/server_info", `{"max_running_requests":8,` + workers + `}`, 0, 0, 16},
		"SGLang without a limit": {"sglang", "/server_info", `{"max_running_requests":null,` + workers + `}`, 0, 0, 0},
		"older SGLang":           {"sglang", "/get_server_info", `{"max_running_requests":8}`, 0, 0, 8},
		"TGI":                    {"tgi", "/info", `{"max_concurrent_requests":128}`, 0, 0, 128},
		"TGI with a queue":       {"tgi", "/info", `{"max_concurrent_requests":128}`, 0, 1, 3},
		"vLLM":                   {"vllm", "/", "", 0, 0, 0},
		"vLLM with a queue":      {"vllm", "/", "", 0, 1, 3},
		"setting":                {"vllm", "/", "", 9, 1, 9},
	} {
		t.Run(name, func(t *testing.T) {
			mux := http.NewServeMux()
			mux.HandleFunc(c.path, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, c.body) })
			running := httptest.NewServer(mux)
			defer running.Close()
			server := newServer(Instance{
				Address:  running.Listener.Addr().String(),
				Kind:     c.kind,
				Capacity: c.setting,
				Status:   func() InstanceStatus { return InstanceStatus{Running: 3, Queued: c.queued} },
			})
			server.detectCapacity(t.Context(), server.channel())
			if server.capacity() != c.want {
				t.Errorf("capacity %d, want %d", server.capacity(), c.want)
			}
		})
	}
}

// infoCounter is an SGLang that counts the requests for /server_info.
type infoCounter struct{ atomic.Int64 }

func (c *infoCounter) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Path == "/server_info" {
		c.Add(1)
	}
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
}

func TestCapacity_SGLangIsAskedOncePerStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var asked infoCounter
		var ready atomic.Bool
		transport := &http.Transport{}
		transport.RegisterProtocol("http", &asked)
		in := Instance{Kind: "sglang", Address: "127.0.0.1:1", Ready: ready.Load}
		server := newServer(in)
		server.gate.Transports.HTTP1.Transport = transport
		server.capacity()
		go server.watchCapacity(t.Context())
		for start := range int64(2) {
			ready.Store(true)
			wait.Elapse(5 * capacityInterval)
			if got := asked.Load(); got != start+1 {
				t.Errorf("%d requests after %d starts", got, start+1)
			}
			ready.Store(false)
			wait.Elapse(capacityInterval)
		}
	})
}
