// SPDX-License-Identifier: Apache-2.0

package serverside_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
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
		"vLLM": {
			"vllm",
			"/metrics",
			"vllm:num_requests_running{engine=\"0\"} %d.0\nvllm:num_requests_waiting{engine=\"0\"} %d.0\n",
			2 * capacity,
			false,
		},
		"SGLang": {
			"sglang",
			"/v1/loads",
			`{"loads":[{"num_running_reqs":%d,"num_waiting_reqs":%d}]}`,
			2 * capacity,
			false,
		},
		"no metrics": {"vllm", "/metrics", "other{running=\"%d\"} %d\n", burst, false},
		"a lone client": {
			"vllm",
			"/metrics",
			"vllm:num_requests_running{engine=\"0\"} %d.0\nvllm:num_requests_waiting{engine=\"0\"} %d.0\n",
			burst,
			true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var arrived atomic.Int64
				server, w := http.NewServeMux(), gatetest.NewWorld(t)
				server.HandleFunc(c.path, func(w http.ResponseWriter, _ *http.Request) {
					n := arrived.Load()
					fmt.Fprintf(w, c.format, min(n, capacity), max(0, n-capacity))
				})
				server.HandleFunc("/v1/embeddings", func(_ http.ResponseWriter, r *http.Request) {
					_, _ = io.Copy(io.Discard, r.Body)
					arrived.Add(1)
					<-r.Context().Done()
				})
				n := w.Add(
					"n1",
					server,
					func(cfg *proxy.Config) { cfg.Balance, cfg.Instances[0].Kind = proxy.BalanceSpread, c.kind },
					gatetest.WithKeys(t),
				)
				w.Serve(n, 7)
				if !c.lone {
					gatetest.Ask(t, n, "POST", gatetest.ChatPath, "{}", "X-Api-Key", "k3")
				}
				ctx, leave := context.WithCancel(t.Context())
				clients := gatetest.NewSenders(t)
				defer clients.Wait()
				defer leave()
				for range burst {
					clients.Send(ctx, n, "k1", "{}")
				}
				gatetest.Until(t, func() error {
					got, queued := arrived.Load(), int64(n.Queued())
					if got+queued < burst || got <= capacity || got > c.most || c.most == burst && queued > 0 {
						return fmt.Errorf("%d requests are at the server, and %d at the gate", got, queued)
					}
					return nil
				})
			})
		})
	}
}

func TestBalance_AServerGivesItsLoadToAGateThatAsks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := gatetest.NewPool(t, proxy.BalanceSpread, func(_ string, w http.ResponseWriter, _ *http.Request) {
			w.Header().Set(protocol.HeaderLoad, "9 9")
		})[1]
		for asks, want := range map[bool]string{false: "", true: "1 1"} {
			res, _ := gatetest.Ask(
				t,
				n,
				"POST",
				"/v1/embeddings",
				"{}",
				protocol.HeaderPass,
				n.Gate.Pass(),
				protocol.HeaderGroup,
				"default",
				protocol.HeaderBalance,
				protocol.Placement{WantsLoad: asks}.Encode("n3"),
			)
			if got := res.Header.Get(protocol.HeaderLoad); res.StatusCode != http.StatusOK || got != want {
				t.Errorf("asked %v: %s with the load %q, want %q", asks, res.Status, got, want)
			}
			gatetest.Until(t, gatetest.Equals("requests", n.Requests, 0))
		}
	})
}
