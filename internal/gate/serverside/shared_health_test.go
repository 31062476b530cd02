// SPDX-License-Identifier: Apache-2.0

package serverside_test

import (
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestRecordOfWaits_ReachesTheOtherServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := gatetest.NewPool(t, proxy.BalanceSpread, nil, func(c *proxy.Config) {
			if c.Node == "n3" {
				c.Instances[0].Status = func() serverside.InstanceStatus {
					return serverside.InstanceStatus{Suspicion: evidence.Suspicion{LongestAnswered: time.Minute}}
				}
			}
		})
		wait.Elapse(10 * time.Second)
		for _, n := range nodes {
			if got := n.Gate.Work("default").LongestAnswered; got != time.Minute {
				t.Errorf("%s knows of %v", n.ID, got)
			}
		}
	})
}

// After a server error, a gate checks the server's health.
func TestHealthCheck_UsesTheServersOwnPath(t *testing.T) {
	for _, entry := range []string{"n1", "n2"} {
		synctest.Test(t, func(t *testing.T) {
			var asked sync.Map
			w := gatetest.NewWorld(t)
			primary := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				asked.Store(r.URL.Path, true)
				if r.URL.Path != "/healthz" {
					w.WriteHeader(http.StatusInternalServerError)
				}
			}), gatetest.InferenceGroup, func(c *proxy.Config) { c.Instances[0].HealthPath = "/healthz" })
			w.Add("n2", nil, gatetest.InferenceGroup)
			w.Serve(primary, 7)

			res, _ := gatetest.Ask(t, w.Node(entry), http.MethodPost, "/v1/completions", `{"prompt":"a"}`,
				"Content-Type", "application/json")
			if res.StatusCode != http.StatusInternalServerError {
				t.Errorf("at %s, the client gets %s in place of the server's error", entry, res.Status)
			}
			for path, want := range map[string]bool{"/healthz": true, "/health": false, "/health_generate": false} {
				if _, got := asked.Load(path); got != want {
					t.Errorf("at %s, %s was asked for: %v", entry, path, got)
				}
			}
		})
	}
}
