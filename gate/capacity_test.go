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
)

func TestCapacity_TheFirstBurstWaitsAtTheGate(t *testing.T) {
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
			synctest.Test(t, func(t *testing.T) {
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
					got, queued := arrived.Load(), int64(n.queued())
					if got+queued < burst || got <= capacity || got > c.most || c.most == burst && queued > 0 {
						return fmt.Errorf("%d requests are at the server, and %d at the gate", got, queued)
					}
					return nil
				})
			})
		})
	}
}
