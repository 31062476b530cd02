// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/gate/internal/protocol"
)

// newPool starts the primary n1 and two standbys, which report a capacity of 2.
func newPool(t *testing.T, mode Balance, serve func(id string, w http.ResponseWriter, r *http.Request), change ...func(*Config)) (nodes []*node) {
	t.Helper()
	w := newWorld(t)
	w.standbys = []string{"n2", "n3"}
	for _, id := range []string{"n1", "n2", "n3"} {
		nodes = append(nodes, w.add(id, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/props" {
				fmt.Fprint(w, `{"total_slots":2}`)
			} else if serve != nil && r.URL.Path != "/v1/models" {
				serve(id, w, r)
			}
		}), append([]func(*Config){func(c *Config) { c.Balance, c.Instances[0].Kind, c.probeTimeout = mode, "llamacpp", patienceOfTests }}, change...)...))
	}
	w.serve(nodes[0], 7)
	for _, n := range nodes {
		until(t, equals("capacity", func() (sum int64) {
			for _, s := range n.pool() {
				sum += int64(s.Capacity)
			}
			return sum
		}, 6))
	}
	return nodes
}

func serverOf(t *testing.T, n *node, conversation int) string {
	t.Helper()
	res, text := ask(t, n, "POST", chatPath, fmt.Sprintf(`{"messages":[{"role":"user","content":"%d %s"}]}`, conversation, strings.Repeat("x", 3000)), "X-Api-Key", "k1")
	if res.StatusCode != http.StatusOK {
		t.Fatal(res.Status, text)
	}
	for _, n := range n.w.all() {
		until(t, equals("requests", n.gate.requests.Load, 0))
	}
	return res.Header.Get(protocol.HeaderServer)
}

func TestBalance_Spread(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, homes, used := newPool(t, BalanceSpread, nil), map[int]string{}, map[string]bool{}
		for i := range 18 {
			homes[i] = serverOf(t, nodes[i%3], i)
			used[homes[i]] = true
		}
		if len(used) != 3 {
			t.Errorf("servers: %v", homes)
		}
		for request, balanced := range map[string]bool{`/v1/responses {"store":false}`: true, "/v1/responses {}": true, `/v1/responses {"previous_response_id":"a"}`: false, "/sleep {}": false, `/v2/models/m/infer {"sequence_id":1}`: false} {
			path, body, _ := strings.Cut(request, " ")
			if res, _ := ask(t, nodes[1], "POST", path, body); (res.Header.Get(protocol.HeaderEpoch) != "7") != balanced {
				t.Errorf("%s: %v", request, res.Header)
			}
		}
		nodes[1].instance.Close()
		for i, home := range homes {
			if now := serverOf(t, nodes[(i+1)%3], i); (now == home) == (home == "n2") {
				t.Errorf("conversation %d was on %s and is on %s", i, home, now)
			}
		}
	})
}

func TestBalance_SpillAndWithdraw(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		arrived, release := make(chan string, 16), make(chan struct{})
		nodes := newPool(t, BalanceSpill, func(id string, _ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			arrived <- id
			<-release
		})
		var clients sync.WaitGroup
		defer clients.Wait()
		defer close(release)
		for i, want := range []string{"n1", "n1", "n2", "n2", "n3", "n3"} {
			clients.Go(func() {
				if res, text, err := tryAsk(t, nodes[i%3], "POST", "/v1/embeddings", strings.Repeat(" ", 1e6)); err != nil || res.StatusCode != http.StatusOK {
					t.Error(err, text)
				}
			})
			if got := <-arrived; got != want {
				t.Fatalf("request %d went to %s, want %s", i, got, want)
			}
		}
		expired, cancel := context.WithCancel(t.Context())
		cancel()
		nodes[1].gate.Withdraw(expired, "default")
		if a, b := <-arrived, <-arrived; a == "n2" || b == "n2" {
			t.Error("a withdrawn server got a request")
		}
	})
}

func TestBalance_WarmsTheSecondChoice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var warmed sync.Map
		nodes := newPool(t, BalanceSpread, func(id string, _ http.ResponseWriter, r *http.Request) {
			if body, _ := io.ReadAll(r.Body); strings.Contains(string(body), `"max_tokens":1`) && r.Header.Get("Authorization") == "Bearer server" {
				warmed.LoadOrStore("first", id)
			}
		}, withKeys(t), func(c *Config) { c.Warm = true })
		home := serverOf(t, nodes[0], 1)
		until(t, func() error {
			if _, ok := warmed.Load("first"); !ok {
				return fmt.Errorf("%s has warmed nobody", home)
			}
			return nil
		})
		nodes[0].w.nodes[home].instance.Close()
		if want, _ := warmed.Load("first"); serverOf(t, nodes[0], 1) != want {
			t.Errorf("%s was warmed, but is not the second choice", want)
		}
	})
}

func TestBalance_ResponsesStayOnAPrimaryThatMayStoreThem(t *testing.T) {
	for name, storeOff := range map[string]bool{"vllm": true, "vllm with its store": false, "sglang": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := newPool(t, BalanceSpread, func(_ string, w http.ResponseWriter, r *http.Request) {
					if body, _ := io.ReadAll(r.Body); storeOff && strings.Contains(string(body), `"background":true`) {
						http.Error(w, "set `VLLM_ENABLE_RESPONSES_API_STORE=1`", http.StatusBadRequest)
					} else if strings.Contains(string(body), "previous_response_id") {
						http.NotFound(w, r)
					}
				}, func(c *Config) { c.Instances[0].Kind, c.Instances[0].Capacity = strings.Fields(name)[0], 2 })
				until(t, func() error {
					if r := nodes[0].gate.server.Server("default").Report(); r.StoresNothing != storeOff {
						return fmt.Errorf("the report is %+v", r)
					}
					return nil
				})
				for body, balanced := range map[string]bool{"{}": storeOff, `{"store":false}`: true} {
					until(t, func() error {
						if res, _ := ask(t, nodes[1], "POST", "/v1/responses", body); (res.Header.Get(protocol.HeaderServer) != "") != balanced {
							return fmt.Errorf("%s: %v", body, res.Header)
						}
						return nil
					})
				}
			})
		})
	}
}

func TestBalance_LeavesAHungHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hung atomic.Bool
		thaw := make(chan struct{})
		defer close(thaw)
		nodes := newPool(t, BalanceSpill, func(id string, _ http.ResponseWriter, _ *http.Request) {
			if id == "n1" {
				hung.Store(true)
				<-thaw
			}
		}, func(c *Config) {
			c.probeTimeout = protocol.ReportTimeout
			c.Instances[0].Available = func() bool { // the gate calls it for each report
				if c.Node == "n1" && hung.Load() {
					<-thaw
				}
				return true
			}
		})
		for !hung.Load() {
			if res, text := ask(t, nodes[1], "POST", "/v1/embeddings", "{}"); res.StatusCode != http.StatusOK || res.Header.Get(protocol.HeaderServer) == "n1" {
				t.Fatal(res.Status, res.Header, text)
			}
		}
	})
}
