// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"errors"
	"fmt"
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/testutil/metrictest"
)

func TestMetrics_FirstByteAndHeld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/missing" {
				w.WriteHeader(http.StatusNotFound)
			}
			fmt.Fprint(w, "body")
		}))
		done := make(chan error, 1)
		go func() {
			_, _, err := tryAsk(t, n, http.MethodGet, "/held", "")
			done <- err
		}()
		until(t, func() error {
			if n.gate.client.Held() == 0 {
				return errors.New("no request is held")
			}
			return nil
		})
		w.serve(n, 1)
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		ask(t, n, http.MethodGet, "/", "")
		ask(t, n, http.MethodGet, "/missing", "")
		until(t, func() error {
			if left := n.gate.requests.Load(); left > 0 {
				return fmt.Errorf("%d requests in progress", left)
			}
			return nil
		})
		samples := metrictest.Scrape(t, n.gate.Collectors()...)
		metrictest.Expect(t, samples, map[string]float64{
			`hastate_gate_first_byte_seconds_count{group="default"}`: 2,
			`hastate_gate_held_seconds_count{group="default"}`:       1,
		})
		sum := func(name string) float64 { return samples["hastate_gate_"+name+`_seconds_sum{group="default"}`] }
		if held, first, whole := sum("held"), sum("first_byte"), sum("request"); held <= 0 || first < held || whole < first {
			t.Errorf("held %v s, first byte %v s, whole request %v s: want increasing times", held, first, whole)
		}
	})
}
