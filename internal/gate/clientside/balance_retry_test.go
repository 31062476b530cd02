// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestBalance_AHealthyServersErrorIsTriedOnceElsewhere(t *testing.T) {
	for name, c := range map[string]struct {
		broken       string
		status, want int
	}{
		"local server":   {"n1", 500, 200},
		"another server": {"n2", 502, 200},
		"overloaded":     {"n3", 503, 200},
		"too many":       {"n1 n2", 429, 200},
		"all servers":    {"n1 n2 n3", 503, 503},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var failures atomic.Int64
				nodes := gatetest.NewPool(
					t,
					proxy.BalanceSpread,
					func(id string, w http.ResponseWriter, r *http.Request) {
						if r.URL.Path == gatetest.ChatPath && strings.Contains(c.broken, id) {
							failures.Add(1)
							http.Error(w, "its own words", c.status)
						}
					},
				)
				const requests = 12
				for i := range requests {
					res, text := gatetest.Ask(t, nodes[0], "POST", gatetest.ChatPath,
						fmt.Sprintf(`{"messages":[{"role":"user","content":"%d"}]}`, i))
					if res.StatusCode != c.want ||
						c.want != 200 && text != "its own words\n" ||
						res.Header.Get(protocol.HeaderShouldRetry) != "" {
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
		w := gatetest.NewWorld(t)
		w.SetStandbys("n2", "n3")
		spill := func(c *proxy.Config) {
			c.Balance = proxy.BalanceSpill
			gatetest.SetProbeTimeout(c, gatetest.Patience)
		}
		first := gatetest.NewHalfway(t, 12)
		entry := w.Add("n1", first, spill)
		w.Add("n2", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodPost {
				w.WriteHeader(http.StatusInternalServerError)
			}
		}), spill)
		w.Add("n3", gatetest.NewHalfway(t, 0), spill)
		w.Serve(entry, 7)
		gatetest.Until(t, gatetest.Equals("servers", func() int64 { return int64(len(entry.Pool())) }, 3))
		got, err := gatetest.Interrupted(
			t,
			entry,
			gatetest.TextPath,
			gatetest.Completion(gatetest.TextPath, `,"temperature":0`),
			func() { close(first.Die) },
		)
		if err != nil || !strings.Contains(got, "[DONE]") {
			t.Errorf("%v after %q", err, got)
		}
	})
}

func TestBalance_TwoQuickLossesAtHealthyServersLeaveAThirdTry(t *testing.T) {
	for losses, want := range map[int64]int{2: http.StatusOK, 3: http.StatusBadGateway} {
		synctest.Test(t, func(t *testing.T) {
			var runs atomic.Int64
			server := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				if r.URL.Path == gatetest.ChatPath && runs.Add(1) <= losses {
					panic(http.ErrAbortHandler)
				}
			})
			spread := func(c *proxy.Config) { c.Balance = proxy.BalanceSpread }
			w := gatetest.NewWorld(t)
			w.SetStandbys("n2")
			entry := w.Add("n1", server, spread)
			w.Add("n2", server, spread)
			w.Serve(entry, 7)
			gatetest.Until(t, gatetest.Equals("servers", func() int64 { return int64(len(entry.Pool())) }, 2))

			res, text := gatetest.Ask(t, entry, "POST", gatetest.ChatPath, `{"messages":[]}`)
			if res.StatusCode != want || runs.Load() != 3 {
				t.Errorf("%d losses: status %d after %d runs: %s", losses, res.StatusCode, runs.Load(), text)
			}
		})
	}
}

// Under the lease, the retry could not be raced if its server hung after the other had returned.
func TestBalance_ARetryAtTheOnlyWorkingServerNeedsNoLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var runs atomic.Int64
		dropsOne := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Path == gatetest.ChatPath && runs.Add(1) == 1 {
				panic(http.ErrAbortHandler)
			}
		})
		pooled := func(c *proxy.Config) {
			c.Balance = proxy.BalanceSpread
			c.Members = func(string) []string { return []string{"n1", "n2"} }
		}
		w := gatetest.NewWorld(t)
		entry := w.Add("n1", dropsOne, pooled, gatetest.RetryAtOnce)
		w.Add("n2", dropsOne, pooled, func(c *proxy.Config) { c.Instances[0].Ready = func() bool { return false } })
		w.Serve(entry, 7)
		gatetest.Until(t, gatetest.Equals("servers", func() int64 { return int64(len(entry.Pool())) }, 1))

		res, text := gatetest.Ask(t, entry, "POST", gatetest.ChatPath, `{"messages":[]}`)
		epoch := res.Header.Get(protocol.HeaderEpoch)
		if res.StatusCode != http.StatusOK || runs.Load() != 2 || epoch != "" {
			t.Errorf("status %d under epoch %q after %d runs: %s", res.StatusCode, epoch, runs.Load(), text)
		}
	})
}
