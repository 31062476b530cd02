// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/testutil/wait"
)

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
			server := http.NewServeMux()
			server.HandleFunc(c.path, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, c.body) })
			g := newWorld(t).add("n1", server, func(cfg *Config) {
				in := &cfg.Instances[0]
				in.Kind, in.Capacity, in.Status = c.kind, c.setting, func() InstanceStatus { return InstanceStatus{Running: 3, Queued: c.queued} }
			}).gate
			b := g.local["default"]
			until(t, equals("capacity", func() int64 {
				b.detectCapacity(t.Context(), sideChannel{through: g.instances.http1, address: b.Address, header: http.Header{}, limit: bufferBytes})
				return int64(b.capacity())
			}, int64(c.want)))
		})
	}
}

func TestCapacity_TheFirstBurstWaitsAtTheGate(t *testing.T) {
	t.Parallel()
	const capacity, burst = 20, 60
	for name, c := range map[string]struct {
		kind, path, format string
		// most is how many requests may reach the server.
		most int64
		// lone is set if no other key has sent a request.
		lone bool
	}{
		"vLLM":          {"vllm", "/metrics", "vllm:num_requests_running{engine=\"0\"} %d.0\nvllm:num_requests_waiting{engine=\"0\"} %d.0\n", capacity * 3 / 2, false},
		"SGLang":        {"sglang", "/v1/loads", `{"loads":[{"num_running_reqs":%d,"num_waiting_reqs":%d}]}`, capacity * 3 / 2, false},
		"no metrics":    {"vllm", "/metrics", "other{running=\"%d\"} %d\n", burst, false},
		"a lone client": {"vllm", "/metrics", "vllm:num_requests_running{engine=\"0\"} %d.0\nvllm:num_requests_waiting{engine=\"0\"} %d.0\n", burst, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var arrived atomic.Int64
			server, w := http.NewServeMux(), newWorld(t)
			server.HandleFunc(c.path, func(w http.ResponseWriter, _ *http.Request) {
				n := arrived.Load()
				fmt.Fprintf(w, c.format, min(n, capacity), max(0, n-capacity))
			})
			server.HandleFunc("/v1/embeddings", func(_ http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
				arrived.Add(1)
				<-r.Context().Done()
			})
			n := w.add("n1", server, func(cfg *Config) { cfg.Balance, cfg.Instances[0].Kind = BalanceSpread, c.kind }, withKeys(t))
			if w.serve(n, 7); !c.lone {
				ask(t, n, "POST", chatPath, "{}", "X-Api-Key", "k3")
			}
			ctx, leave := context.WithCancel(t.Context())
			clients := &fullPool{t: t, responses: make(chan *http.Response, burst)}
			defer clients.clients.Wait()
			defer leave()
			for range burst {
				clients.send(ctx, n, "k1", "{}")
			}
			until(t, func() error {
				got, queued := arrived.Load(), int64(n.gate.pools["default"].queue.length())
				if got+queued < burst || got <= capacity || got > c.most || c.most == burst && queued > 0 {
					return fmt.Errorf("%d requests are at the server, and %d at the gate", got, queued)
				}
				return nil
			})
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
		g, b := &Gate{instances: transports{http1: settled{transport}}}, &localServer{Instance: in, capacityWanted: make(chan struct{}), slots: newSlots(in)}
		close(b.capacityWanted)
		go g.watchCapacity(t.Context(), b)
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
