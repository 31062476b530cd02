// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func chatWith(model string, conversation int) string {
	return fmt.Sprintf(`{"model":%q,"messages":[{"role":"user","content":"%d"}]}`, model, conversation)
}

func TestFit_ServersDiffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		w.SetStandbys("n2", "n3")
		var refusals atomic.Int64
		var nodes []*gatetest.Node
		for _, s := range []struct {
			id, listed, has string
			context         int
		}{{"n1", "", "", 100}, {"n2", "listed", "listed", 100}, {"n3", "", "unlisted", 1000}} {
			nodes = append(nodes, w.Add(s.id, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				switch model := gjson.GetBytes(body, "model").Str; {
				case r.URL.Path == "/v1/models":
					fmt.Fprintf(w, `{"data":[{"id":"base","max_model_len":%d},{"id":%q}]}`, s.context, s.listed)
				case r.URL.Path != gatetest.ChatPath:
				case model != "base" && model != s.has:
					refusals.Add(1)
					http.Error(w, "no such model", http.StatusNotFound)
				case len(body) > s.context:
					http.Error(w, fmt.Sprint("the limit is ", s.context), http.StatusBadRequest)
				}
			}), func(c *proxy.Config) {
				c.Balance = proxy.BalanceSpread
				c.Instances[0].Kind = "llamacpp"
				gatetest.SetProbeTimeout(c, gatetest.Patience)
			}))
		}
		w.Serve(nodes[0], 7)
		gatetest.UntilReports(t, nodes[0], 3, func(s balance.Server) bool { return s.Lists("base") })
		for _, c := range []struct {
			model, server, text string
			padding, status     int
		}{
			{"listed", "n2", "", 0, 200},
			{"unlisted", "n3", "", 0, 200},
			{"base", "n3", "", 500, 200},
			{"base", "n3", "the limit is 1000", 2000, 400},
			{"typo", "", "no such model", 0, 404},
		} {
			for i := range 8 {
				res, text := gatetest.Ask(t, nodes[0], "POST", gatetest.ChatPath,
					chatWith(c.model, i)+strings.Repeat(" ", c.padding))
				server := res.Header.Get(protocol.HeaderServer)
				if res.StatusCode != c.status ||
					c.server != "" && server != c.server ||
					!strings.Contains(text, c.text) {
					t.Fatalf("%+v: %d %q from %s", c, res.StatusCode, text, server)
				}
			}
			if c.model == "listed" && refusals.Load() > 0 {
				t.Error("a server got a request for a model that only another one lists")
			}
		}
		got := strings.Join(nodes[0].Gate.Warnings(), "\n")
		for _, want := range []string{
			`model "listed" on only 1 of its 3 servers (n2)`,
			"a context length of 1000 on only 1 of its 3 servers (n3)",
		} {
			if !strings.Contains(got, want) {
				t.Errorf("the warnings lack %q: %s", want, got)
			}
		}
	})
}

func TestFit_StatusNamesAServerOutsideThePool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		w.SetStandbys("n2")
		n := w.Add("n1", gatetest.Echo, func(c *proxy.Config) {
			c.Balance, c.Members = proxy.BalanceSpread, func(string) []string { return []string{"n1"} }
			c.Model = func(_, node string) string { return map[string]string{"n1": "chat:", "n2": "embed:"}[node] }
		})
		w.Serve(n, 7)
		got := strings.Join(n.Gate.Warnings(), "\n")
		if !strings.Contains(got, `on n2 gets no requests, because it has model "embed" and the pool has "chat"`) {
			t.Error(got)
		}
	})
}

// upgraded gives some nodes the version that a rollout brings.
func upgraded(ids string) func(*proxy.Config) {
	version := func(node string) string {
		return map[bool]string{true: "new", false: "old"}[strings.Contains(ids, node)]
	}
	return func(c *proxy.Config) {
		c.Model = func(_, node string) string { return version(node) }
		for i := range c.Instances {
			c.Instances[i].Status = func() serverside.InstanceStatus {
				return serverside.InstanceStatus{Model: version(c.Node), Incoming: version(c.Node) == "new"}
			}
		}
	}
}

func TestFit_BothVersionsServe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := gatetest.NewPool(t, proxy.BalanceSpread, nil, upgraded("n3"))
		entry, homes, used := nodes[0], map[int]string{}, map[string]bool{}
		for i := range 18 {
			homes[i] = serverOf(t, entry, i)
			used[homes[i]] = true
			res, _ := gatetest.Ask(t, entry, "POST", "/v1/embeddings", chatWith("m", i))
			if res.Header.Get(protocol.HeaderServer) == "n3" {
				t.Fatal("embeddings came from two versions")
			}
		}
		if len(used) != 3 {
			t.Fatalf("servers: %v", homes)
		}
		gatetest.Until(t, func() error {
			if tally := nodes[2].Gate.Tally("default", 0); tally.Requests == 0 {
				return fmt.Errorf("the upgraded standby has counted %+v", tally)
			}
			return nil
		})
		restore, moved := nodes[1].Gate.Withdraw(t.Context(), "default"), map[int]string{}
		gatetest.UntilReports(t, entry, 2, func(balance.Server) bool { return true })
		for i := range homes {
			moved[i] = serverOf(t, entry, i)
		}
		restore()
		gatetest.UntilReports(t, entry, 3, func(balance.Server) bool { return true })
		stayed := 0
		for i, home := range homes {
			if now := serverOf(t, entry, i); moved[i] == "n3" && now != "n3" {
				t.Errorf("conversation %d went from the new version back to %s", i, now)
			} else if now == "n3" && home == "n2" {
				stayed++
			}
		}
		if stayed == 0 {
			t.Error("no conversation has moved to the new version")
		}
	})
}

func TestFit_AStreamContinuesOnItsOwnVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		w.SetStandbys("n2", "n3")
		spill := func(c *proxy.Config) {
			c.Balance = proxy.BalanceSpill
			gatetest.SetProbeTimeout(c, gatetest.Patience)
		}
		first := gatetest.NewHalfway(t, 12)
		old := w.Add("n1", first, spill, upgraded("n2"))
		w.Add("n2", gatetest.NewHalfway(t, 0), spill, upgraded("n2"))
		w.Add("n3", gatetest.NewHalfway(t, 0), spill, upgraded("n2"))
		w.Serve(old, 7)
		gatetest.UntilReports(t, old, 3, func(balance.Server) bool { return true })
		got, err := gatetest.Interrupted(
			t,
			old,
			gatetest.TextPath,
			gatetest.Completion(gatetest.TextPath, `,"temperature":0`),
			func() { close(first.Die) },
		)
		if err != nil || !strings.Contains(got, "[DONE]") {
			t.Errorf("%v after %q", err, got)
		}
	})
}
