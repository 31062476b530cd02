// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestProtectInference_GoesByTheKindOfServer(t *testing.T) {
	for kind, want := range map[string]int{
		"ollama":   http.StatusForbidden,
		"rayserve": http.StatusOK,
		"http":     http.StatusOK,
	} {
		// The gate of a witness that has just started learns the kind while it holds the request.
		for _, knownAtFirst := range []bool{true, false} {
			synctest.Test(t, func(t *testing.T) {
				var known atomic.Bool
				known.Store(knownAtFirst)
				w := gatetest.NewWorld(t)
				server := w.Add("a", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
				witness := w.Add("w", nil, func(c *proxy.Config) {
					c.Kind = func(string) string { return map[bool]string{true: kind}[known.Load()] }
					c.ProtectInference = true
					c.Inference = func(string) bool { return known.Load() && kind != "http" }
				})

				status := make(chan int, 1)
				go func() {
					res, _ := gatetest.Ask(t, witness, http.MethodDelete, "/api/delete", `{"model":"m"}`)
					status <- res.StatusCode
				}()
				synctest.Wait()
				known.Store(true)
				w.Serve(server, 1)
				if got := <-status; got != want {
					t.Errorf("%s, known at first %v: got %d, want %d", kind, knownAtFirst, got, want)
				}
				if res, _ := gatetest.Ask(
					t,
					witness,
					http.MethodPost,
					"/api/embed",
					"{}",
				); res.StatusCode != http.StatusOK {
					t.Errorf("%s: inference got %s", kind, res.Status)
				}
			})
		}
	}
}
