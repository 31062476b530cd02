// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/gate/internal/protocol"
)

func TestBalance_AHealthyServersErrorIsTriedOnceElsewhere(t *testing.T) {
	for name, c := range map[string]struct {
		broken       string
		status, want int
	}{
		"local server":   {"n1", 500, 200},
		"another server": {"n2", 502, 200},
		"overloaded":     {"n3", 503, 200},
		"all servers":    {"n1 n2 n3", 503, 503},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var failures atomic.Int64
				nodes := newPool(t, BalanceSpread, func(id string, w http.ResponseWriter, r *http.Request) {
					if r.URL.Path == chatPath && strings.Contains(c.broken, id) {
						failures.Add(1)
						http.Error(w, "its own words", c.status)
					}
				})
				const requests = 12
				for i := range requests {
					res, text := ask(t, nodes[0], "POST", chatPath, fmt.Sprintf(`{"messages":[{"role":"user","content":"%d"}]}`, i))
					if res.StatusCode != c.want || c.want != 200 && text != "its own words\n" || res.Header.Get(protocol.HeaderShouldRetry) != "" {
						t.Fatalf("%d %v %s", res.StatusCode, res.Header, text)
					}
				}
				if n := failures.Load(); n == 0 || c.want != 200 && n != 2*requests {
					t.Errorf("%d requests met %d errors", requests, n)
				}
			})
		})
	}
}

func TestBalance_AContinuationLeavesAServerThatOnlyReturnsErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.standbys = []string{"n2", "n3"}
		spill := func(c *Config) { c.Balance, c.probeTimeout = BalanceSpill, patienceOfTests }
		first := newHalfway(t, 12)
		entry := w.add("n1", first, spill)
		w.add("n2", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodPost {
				w.WriteHeader(http.StatusInternalServerError)
			}
		}), spill)
		w.add("n3", newHalfway(t, 0), spill)
		w.serve(entry, 7)
		until(t, equals("servers", func() int64 { return int64(len(entry.pool())) }, 3))
		if got, err := interrupted(t, entry, textPath, completion(textPath, `,"temperature":0`), func() { close(first.die) }); err != nil || !strings.Contains(got, "[DONE]") {
			t.Errorf("%v after %q", err, got)
		}
	})
}
