// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/reload"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// addReloadable starts a node whose gate can retire.
func addReloadable(
	w *gatetest.World,
	id string,
	handler http.Handler,
	change ...func(*proxy.Config),
) *gatetest.Node {
	return w.Add(id, handler, append([]func(*proxy.Config){gatetest.InferenceGroup, func(c *proxy.Config) {
		c.Candidates, c.Members = c.Cluster.Standbys, c.Cluster.Standbys
		c.Quorum, c.Model = func() bool { return true }, func(_, _ string) string { return "v1" }
		c.Instances[0].AwaitLease = func(context.Context, uint64) bool { return false }
	}}, change...)...)
}

func shortDrain(string) time.Duration { return 50 * time.Millisecond }

// A reload goes ahead only if the client's gate will send a running request again.
func TestQuiesce_SparesWhatCannotBeSentAgain(t *testing.T) {
	large := `{"x":"` + strings.Repeat("x", 1e5) + `"}`
	for name, c := range map[string]struct {
		path, body string
		// lost is how many servers have failed with the request.
		lost    int
		limits  proxy.Limits
		allowed bool
	}{
		"inference":               {path: gatetest.ChatPath, body: "{}", allowed: true},
		"larger than kept_body":   {path: gatetest.ChatPath, body: large, limits: proxy.Limits{KeptBody: 64 << 10}},
		"larger than kept_bytes":  {path: gatetest.ChatPath, body: large, limits: proxy.Limits{KeptBytes: 64 << 10}},
		"bound to its server":     {path: "/v1/responses", body: `{"previous_response_id":"r"}`},
		"not inference":           {path: "/job", body: "{}"},
		"its retries are used up": {path: gatetest.ChatPath, body: "{}", lost: 2},
	} {
		for _, entry := range []string{"n1", "n2"} {
			t.Run(name+" through "+entry, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w, arrived, finish, crashes := gatetest.NewWorld(t), make(chan struct{}), make(chan struct{}), make(
						chan struct{},
						c.lost,
					)
					limit := func(cfg *proxy.Config) {
						if cfg.Node == entry {
							cfg.Limits = c.limits
						}
					}
					first := addReloadable(
						w,
						"n1",
						http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
							_, _ = io.Copy(io.Discard, r.Body)
							if r.URL.Path != c.path {
								return
							}
							select {
							case crashes <- struct{}{}:
								panic(http.ErrAbortHandler)
							default:
								close(arrived)
							}
							select {
							case <-finish:
							case <-r.Context().Done():
							}
						}),
						limit,
					)
					second := w.Add("n2", gatetest.Echo, gatetest.InferenceGroup, limit)
					w.SetStandbys("n2")
					w.Serve(first, 7)
					var client sync.WaitGroup
					defer client.Wait()
					client.Go(func() {
						res, text, err := gatetest.TryAsk(t, w.Node(entry), "POST", c.path, c.body)
						if err != nil || res.StatusCode != http.StatusOK {
							t.Errorf("the client got %v: %s", err, text)
						}
					})
					<-arrived
					err := first.Gate.Quiesce(t.Context(), shortDrain, false)
					if (err == nil) != c.allowed {
						t.Errorf("Quiesce returned %v", err)
					}
					if err == nil {
						w.Serve(second, 8)
					} else {
						close(finish)
					}
				})
			})
		}
	}
}

func TestQuiesce_DoesNotWaitForWhatItKeeps(t *testing.T) {
	const work = 5 * time.Second
	alone := []string{"n1"}
	for name, c := range map[string]struct {
		members    []string
		kind, body string
		restarts   bool
		waits      bool
	}{
		"a request that is kept":       {alone, "vllm", "{}", false, false},
		"a server that restarts":       {alone, "vllm", "{}", true, true},
		"a stream":                     {alone, "vllm", `{"stream":true}`, false, false},
		"a server with fixed slots":    {alone, "llamacpp", "{}", false, false},
		"a server that shows no queue": {alone, "openai", "{}", false, true},
		"one of two servers":           {[]string{"n1", "n2"}, "vllm", "{}", false, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var runs atomic.Int32
				server := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
					if r.URL.Path == gatetest.ChatPath {
						runs.Add(1)
						wait.Elapse(work)
					}
				})
				w := gatetest.NewWorld(t)
				n := addReloadable(w, "n1", server, func(cfg *proxy.Config) {
					cfg.Balance = proxy.BalanceSpill
					cfg.Members = func(string) []string { return c.members }
					cfg.Instances[0].Kind = c.kind
					cfg.Instances[0].SurvivesDemotion = true
					cfg.Instances[0].Status = func() serverside.InstanceStatus {
						return serverside.InstanceStatus{Model: "v1", Steps: 7, Running: 1}
					}
				})
				w.Serve(n, 7)

				var client sync.WaitGroup
				defer client.Wait()
				client.Go(func() {
					res, text, err := gatetest.TryAsk(t, n, "POST", gatetest.ChatPath, c.body)
					if err != nil || res.StatusCode != http.StatusOK || runs.Load() != 1 {
						t.Errorf("after %d runs, the client got %v: %s", runs.Load(), err, text)
					} else if server := res.Header.Get(protocol.HeaderServer); server != "n1" {
						t.Errorf("the response names the server %q", server)
					}
				})
				wait.Elapse(time.Second)

				ctx := t.Context()
				if !c.restarts {
					ctx = reload.WithServersKept(ctx)
				}
				began := time.Now()
				err := n.Gate.Quiesce(ctx, func(string) time.Duration { return 2 * work }, false)
				if took := time.Since(began); err != nil || (took > time.Second) != c.waits {
					t.Errorf("Quiesce returned %v after %v", err, took)
				}
			})
		})
	}
}

// The stream stays where it is, but still leaves when the next process drains its server.
func TestRetire_ABalancedStreamStaysOnItsServer(t *testing.T) {
	for _, entry := range []string{"n1", "n2"} {
		t.Run("through "+entry, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				balanced := func(cfg *proxy.Config) {
					cfg.Balance = proxy.BalanceSpill
					cfg.Members = func(string) []string { return []string{"n1", "n2"} }
					cfg.Instances[0].Kind = "vllm"
					cfg.Instances[0].SurvivesDemotion = true
					cfg.Instances[0].Status = func() serverside.InstanceStatus {
						return serverside.InstanceStatus{Model: "v1", Steps: 7}
					}
				}
				w := gatetest.NewWorld(t)
				server := gatetest.NewHalfway(t, 12)
				old := addReloadable(w, "n1", server, balanced)
				other := addReloadable(w, "n2", gatetest.NewHalfway(t, 0), balanced)
				w.SetStandbys("n2")
				w.Serve(old, 7)
				gatetest.UntilReports(t, w.Node(entry), 2, func(balance.Server) bool { return true })
				mustStay := func(when string) {
					wait.Elapse(2 * time.Second)
					if running := old.Server().Count().Balanced; running != 1 {
						t.Errorf("%s, the server has %d streams", when, running)
					}
				}

				request := gatetest.Completion(gatetest.ChatPath, "")
				got, err := gatetest.Interrupted(t, w.Node(entry), gatetest.ChatPath, request, func() {
					mustStay("at first")
					if err := old.Gate.Quiesce(reload.WithServersKept(t.Context()), shortDrain, false); err != nil {
						t.Error(err)
					}
					mustStay("in the reload")

					next := addReloadable(w, "n1", server, balanced)
					w.Serve(next, 9)
					old.Gate.Follow(next.Gate.Table([]string{"default"}, map[string]routing.Peer{
						"n1": {Address: next.Address, Pass: next.Gate.Pass()},
						"n2": {Address: other.Address, Pass: other.Gate.Pass()},
					}))
					mustStay("after the reload")
					next.Gate.Withdraw(t.Context(), "default")
				})
				if err != nil || !strings.HasSuffix(got, "data: [DONE]\n\n") {
					t.Errorf("%v after %s", err, got)
				}
			})
		})
	}
}

func TestQuiesce_ServesAgainAfterARefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, mux := gatetest.NewWorld(t), http.NewServeMux()
		mux.Handle("/", gatetest.Echo)
		mux.HandleFunc("/job", func(w http.ResponseWriter, r *http.Request) {
			gatetest.Respond(w, r, "text/plain", "started")
			<-r.Context().Done()
		})
		n := addReloadable(w, "n1", mux, gatetest.ShortHold)
		w.Serve(n, 7)
		job, err := gatetest.Browser(t).Get("http://" + n.Address + "/job")
		if err != nil {
			t.Fatal(err)
		}
		defer job.Body.Close()
		for _, force := range []bool{false, true} {
			if err := n.Gate.Quiesce(t.Context(), shortDrain, force); (err == nil) != force {
				t.Errorf("force %v: Quiesce returned %v", force, err)
			}
			if res, _ := gatetest.Ask(t, n, "POST", "/", "x"); (res.StatusCode == http.StatusOK) == force {
				t.Errorf("force %v: a new request got %s", force, res.Status)
			}
			if report := n.Server().Report(); report.Accepting == force {
				t.Errorf("force %v: the server reports %+v", force, report)
			}
		}
	})
}

func TestRetire_AHeldRequestReachesTheServerThroughTheSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		old := addReloadable(w, "n1", gatetest.Tell("the old gate's server", nil))
		retiring := old.Gate
		w.Serve(old, 7)
		if err := retiring.Quiesce(t.Context(), shortDrain, false); err != nil {
			t.Fatal(err)
		}
		client := gatetest.Visit(t, old)
		client.Send(gatetest.RawRequest("POST", "/", "x"))
		gatetest.Until(t, gatetest.Equals("held", old.Held, 1))
		retiring.Follow(retiring.Table([]string{"default"}, nil))

		next := addReloadable(w, "n1", gatetest.Tell("n1", nil))
		successor := next.Gate
		w.Serve(next, 9)
		table := successor.Table([]string{"default"}, map[string]routing.Peer{
			"n1": {Address: next.Address, Pass: next.Gate.Pass()},
		})
		if err := retiring.Retire(t.Context(), func() *routing.Table { return table }); err != nil {
			t.Error(err)
		}
		client.Receives("POST", "n1 epoch=9 group=default x")
	})
}

// A draining primary cannot ask a retiring gate, which has given up its port.
func TestRetire_StreamsLeaveADrainingPrimary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		primary := addReloadable(w, "n1", gatetest.NewHalfway(t, 12))
		quiescing := primary.Gate
		standby := addReloadable(w, "n2", gatetest.NewHalfway(t, 0))
		entry := addReloadable(w, "n3", gatetest.Echo)
		retiring := entry.Gate
		w.SetStandbys("n2")
		w.Serve(primary, 7)
		follow := func(p routing.Primary) {
			table := retiring.Table([]string{"default"}, map[string]routing.Peer{
				"n1": {Address: primary.Address, Pass: primary.Gate.Pass()},
				"n2": {Address: standby.Address, Pass: standby.Gate.Pass()},
			})
			routing := table.Groups["default"]
			routing.Primary = p
			table.Groups["default"] = routing
			retiring.Follow(table)
		}
		got, err := gatetest.Interrupted(
			t,
			entry,
			gatetest.ChatPath,
			gatetest.Completion(gatetest.ChatPath, ""),
			func() {
				gatetest.Until(
					t,
					gatetest.Equals(
						"movable streams",
						func() int64 {
							return int64(primary.Server().AskToMove(t.Context(), "n3", protocol.DrainCount))
						},
						1,
					),
				)
				follow(routing.Primary{Node: "n1", Epoch: 7, Exists: true})
				w.Hang("n3")
				err := quiescing.Quiesce(t.Context(), func(string) time.Duration { return gatetest.Patience }, false)
				if err != nil {
					t.Error(err)
				}
				w.Serve(standby, 9)
				follow(routing.Primary{Node: "n2", Epoch: 9, Exists: true})
			},
		)
		if err != nil || !strings.HasSuffix(got, "data: [DONE]\n\n") {
			t.Errorf("%v after %s", err, got)
		}
	})
}

func TestRoutingTable_SurvivesJSON(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := addReloadable(w, "n1", gatetest.Echo)
		r := n.Gate
		w.SetStandbys("n2")
		w.Serve(n, 7)
		peer := routing.Peer{Address: "host:1", Pass: "pass", Certificate: "\xff\x00\x80"}
		encoded, err := json.Marshal(r.Table([]string{"default"}, map[string]routing.Peer{"n2": peer}))
		table := new(routing.Table)
		if err != nil || json.Unmarshal(encoded, table) != nil {
			t.Fatalf("%v: %s", err, encoded)
		}
		r.Follow(table)
		w.SetStandbys()
		cfg := n.Shared.Cluster
		known, _ := cfg.Peer("n2")
		got := []any{
			known, cfg.Primary("default").Node, cfg.Standbys("default"), cfg.Members("default"),
			cfg.Model("default", "n2"), cfg.Inference("default"),
		}
		want := []any{peer, "n1" + proxy.SuccessorSuffix, []string{"n2"}, []string{"n2"}, "v1", true}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}
