// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"fmt"
	"io"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestQueue_PriorityFollowsTheServer(t *testing.T) {
	const low = `,"schedule_low_priority_values_first":true`
	for name, c := range map[string]struct{ kind, flags, batch, urgent, header string }{
		"high first":      {"sglang", "", "10", "20", ""},
		"low first":       {"sglang", low, "10", "1", ""},
		"none is last":    {"sglang", low, "null", "5", ""},
		"none is lowest":  {"sglang", "", "null", "-5", ""},
		"default":         {"sglang", `,"default_priority_value":20`, "10", "null", ""},
		"SGLang's header": {"sglang", "", "3", "1", "X-Override-Priority"},
		"vLLM's header":   {"vllm", "", "10", "20", "X-Vllm-Priority"},
	} {
		synctest.Test(t, func(t *testing.T) {
			urgent := `{"priority":` + c.urgent + `}`
			server := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				if r.URL.Path == "/server_info" {
					fmt.Fprint(w, `{"enable_priority_scheduling":true`+c.flags+`}`)
				}
				if r.URL.Path == "/v1/embeddings" && string(body) != urgent {
					wait.Elapse(time.Second)
				}
			})
			balanced := func(cfg *proxy.Config) {
				cfg.Balance = proxy.BalanceSpread
				for i := range cfg.Instances {
					cfg.Instances[i].Kind = c.kind
					cfg.Instances[i].Capacity = 2
				}
			}
			world := gatetest.NewWorld(t)
			world.Serve(world.Add("n1", server, balanced, gatetest.OfKind(c.kind)), 7)
			entry := world.Add("n2", nil, balanced, gatetest.OfKind(c.kind))
			wait.Elapse(10 * time.Second) // the gates poll each other

			var batch sync.WaitGroup
			defer batch.Wait()
			for range 10 {
				batch.Go(
					func() { _, _, _ = gatetest.TryAsk(t, entry, "POST", "/v1/embeddings", `{"priority":`+c.batch+`}`) },
				)
			}
			wait.Elapse(time.Second / 2)

			var headers []string
			if c.header != "" {
				headers = []string{c.header, "5"}
			}
			res, _ := gatetest.Ask(t, entry, "POST", "/v1/embeddings", urgent, headers...)
			if passed := entry.Queued(); res.StatusCode != http.StatusOK || passed < 6 {
				t.Errorf("%s: status %d, ahead of %d requests", name, res.StatusCode, passed)
			}
		})
	}
}
