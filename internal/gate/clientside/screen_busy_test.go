// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestScreen_AClientGetsTheErrorOfABusyServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		nodes := gatetest.NewPool(t, proxy.BalanceSpread, func(_ string, w http.ResponseWriter, r *http.Request) {
			if strings.HasPrefix(r.URL.Path, "/health") {
				<-r.Context().Done()
				return
			}
			calls.Add(1)
			http.Error(w, "bad image", http.StatusInternalServerError)
		}, gatetest.InferenceGroup)

		res, text := gatetest.Ask(t, nodes[0], http.MethodPost, gatetest.ChatPath, "{}")
		gotServersError := res.StatusCode == http.StatusInternalServerError && strings.Contains(text, "bad image")
		if !gotServersError || calls.Load() != 2 {
			t.Errorf("after %d calls: %d %s", calls.Load(), res.StatusCode, text)
		}
	})
}

// A vLLM whose engine has died logs a traceback for each request, and may miss the health check
// meanwhile. No other server is available at that moment, so the request has to wait for one.
func TestScreen_TheErrorOfAnEjectedServerIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		var dying atomic.Bool
		server := func(w http.ResponseWriter, r *http.Request) {
			if strings.HasPrefix(r.URL.Path, "/health") && dying.Load() {
				<-r.Context().Done()
			}
			if r.URL.Path == gatetest.ChatPath && calls.Add(1) == 1 {
				dying.Store(true)
				time.AfterFunc(3*time.Second, func() { dying.Store(false) })
				http.Error(w, "the engine is dead", http.StatusInternalServerError)
			}
		}
		pooled := func(c *proxy.Config) {
			c.Balance = proxy.BalanceSpread
			c.Members = func(string) []string { return []string{"n1"} }
		}
		reports := func(c *proxy.Config) {
			c.Instances[0].Status = func() serverside.InstanceStatus {
				if dying.Load() {
					return stalledStatus
				}
				return serverside.InstanceStatus{Steps: 8}
			}
		}
		w := gatetest.NewWorld(t)
		member := w.Add("n1", http.HandlerFunc(server), gatetest.InferenceGroup, pooled, reports)
		entry := w.Add("entry", nil, gatetest.InferenceGroup, pooled)
		w.Serve(member, 7)
		gatetest.Until(t, gatetest.Equals("servers", func() int64 { return int64(len(entry.Pool())) }, 1))

		res, text := gatetest.Ask(t, entry, http.MethodPost, gatetest.ChatPath, "{}")
		if res.StatusCode != http.StatusOK || calls.Load() != 2 {
			t.Errorf("after %d calls: %d %s", calls.Load(), res.StatusCode, text)
		}
	})
}
