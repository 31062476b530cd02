// SPDX-License-Identifier: Apache-2.0

package clientside_test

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

	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func serverOf(t *testing.T, n *gatetest.Node, conversation int) string {
	t.Helper()
	res, text := gatetest.Ask(
		t,
		n,
		"POST",
		gatetest.ChatPath,
		fmt.Sprintf(`{"messages":[{"role":"user","content":"%d %s"}]}`, conversation, strings.Repeat("x", 3000)),
		"X-Api-Key",
		"k1",
	)
	if res.StatusCode != http.StatusOK {
		t.Fatal(res.Status, text)
	}
	for _, n := range n.World.All() {
		gatetest.Until(t, gatetest.Equals("requests", n.Requests, 0))
	}
	return res.Header.Get(protocol.HeaderServer)
}

func TestBalance_Spread(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, homes, used := gatetest.NewPool(t, proxy.BalanceSpread, nil), map[int]string{}, map[string]bool{}
		for i := range 18 {
			homes[i] = serverOf(t, nodes[i%3], i)
			used[homes[i]] = true
		}
		if len(used) != 3 {
			t.Errorf("servers: %v", homes)
		}
		for request, balanced := range map[string]bool{
			`/v1/responses {"store":false}`:              true,
			"/v1/responses {}":                           true,
			`/v1/responses {"previous_response_id":"a"}`: false,
			"/sleep {}":                            false,
			`/v2/models/m/infer {"sequence_id":1}`: false,
		} {
			path, body, _ := strings.Cut(request, " ")
			res, _ := gatetest.Ask(t, nodes[1], "POST", path, body)
			if (res.Header.Get(protocol.HeaderEpoch) != "7") != balanced {
				t.Errorf("%s: %v", request, res.Header)
			}
		}
		nodes[1].Instance.Close()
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
		nodes := gatetest.NewPool(t, proxy.BalanceSpill, func(id string, _ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			arrived <- id
			<-release
		})
		var clients sync.WaitGroup
		defer clients.Wait()
		defer close(release)
		for i, want := range []string{"n1", "n1", "n2", "n2", "n3", "n3"} {
			clients.Go(func() {
				res, text, err := gatetest.TryAsk(t, nodes[i%3], "POST", "/v1/embeddings", strings.Repeat(" ", 1e6))
				if err != nil || res.StatusCode != http.StatusOK {
					t.Error(err, text)
				}
			})
			if got := <-arrived; got != want {
				t.Fatalf("request %d went to %s, want %s", i, got, want)
			}
		}
		expired, cancel := context.WithCancel(t.Context())
		cancel()
		nodes[1].Gate.Withdraw(expired, "default")
		a, b := <-arrived, <-arrived
		if a == "n2" || b == "n2" {
			t.Error("a withdrawn server got a request")
		}
	})
}

func TestBalance_WarmsTheSecondChoice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var warmed sync.Map
		nodes := gatetest.NewPool(t, proxy.BalanceSpread, func(id string, _ http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			if strings.Contains(string(body), `"max_tokens":1`) && r.Header.Get("Authorization") == "Bearer server" {
				warmed.LoadOrStore("first", id)
			}
		}, gatetest.WithKeys(t), func(c *proxy.Config) { c.Warm = true })
		home := serverOf(t, nodes[0], 1)
		gatetest.Until(t, func() error {
			if _, ok := warmed.Load("first"); !ok {
				return fmt.Errorf("%s has warmed nobody", home)
			}
			return nil
		})
		nodes[0].World.Node(home).Instance.Close()
		if want, _ := warmed.Load("first"); serverOf(t, nodes[0], 1) != want {
			t.Errorf("%s was warmed, but is not the second choice", want)
		}
	})
}

func TestBalance_ResponsesStayOnAPrimaryThatMayStoreThem(t *testing.T) {
	for name, storeOff := range map[string]bool{"vllm": true, "vllm with its store": false, "sglang": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := gatetest.NewPool(
					t,
					proxy.BalanceSpread,
					func(_ string, w http.ResponseWriter, r *http.Request) {
						if body, _ := io.ReadAll(r.Body); storeOff &&
							strings.Contains(string(body), `"background":true`) {
							http.Error(w, "set `VLLM_ENABLE_RESPONSES_API_STORE=1`", http.StatusBadRequest)
						} else if strings.Contains(string(body), "previous_response_id") {
							http.NotFound(w, r)
						}
					},
					func(c *proxy.Config) { c.Instances[0].Kind, c.Instances[0].Capacity = strings.Fields(name)[0], 2 },
				)
				gatetest.Until(t, func() error {
					if r := nodes[0].Server().Report(); r.StoresNothing != storeOff {
						return fmt.Errorf("the report is %+v", r)
					}
					return nil
				})
				for body, balanced := range map[string]bool{"{}": storeOff, `{"store":false}`: true} {
					gatetest.Until(t, func() error {
						res, _ := gatetest.Ask(t, nodes[1], "POST", "/v1/responses", body)
						if (res.Header.Get(protocol.HeaderServer) != "") != balanced {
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
		nodes := gatetest.NewPool(t, proxy.BalanceSpill, func(id string, _ http.ResponseWriter, _ *http.Request) {
			if id == "n1" {
				hung.Store(true)
				<-thaw
			}
		}, func(c *proxy.Config) {
			gatetest.SetProbeTimeout(c, protocol.ReportTimeout)
			c.Instances[0].Available = func() bool { // the gate calls it for each report
				if c.Node == "n1" && hung.Load() {
					<-thaw
				}
				return true
			}
		})
		for !hung.Load() {
			res, text := gatetest.Ask(t, nodes[1], "POST", "/v1/embeddings", "{}")
			if res.StatusCode != http.StatusOK || res.Header.Get(protocol.HeaderServer) == "n1" {
				t.Fatal(res.Status, res.Header, text)
			}
		}
	})
}
