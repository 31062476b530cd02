// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"reflect"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/gate/internal/protocol"
)

// addReloadable starts a node whose gate has a Reloader.
func (w *world) addReloadable(id string, handler http.Handler, change ...func(*Config)) (*node, *Reloader) {
	w.t.Helper()
	var r *Reloader
	w.beforeRun = func(g *Gate) { r = NewReloader(g) }
	defer func() { w.beforeRun = nil }()
	n := w.add(id, handler, append([]func(*Config){inferenceGroup, func(c *Config) {
		c.Candidates, c.Members = c.Cluster.Standbys, c.Cluster.Standbys
		c.Quorum, c.Model = func() bool { return true }, func(_, _ string) string { return "v1" }
		c.Instances[0].AwaitLease = func(context.Context, uint64) bool { return false }
	}}, change...)...)
	return n, r
}

func shortDrain(string) time.Duration { return 50 * time.Millisecond }

// A reload goes ahead only if the client's gate will send a running request again.
func TestQuiesce_SparesWhatCannotBeSentAgain(t *testing.T) {
	large := `{"x":"` + strings.Repeat("x", 1e5) + `"}`
	for name, c := range map[string]struct {
		path, body string
		// lost is how many servers have failed with the request.
		lost    int
		limits  Limits
		allowed bool
	}{
		"inference":               {path: chatPath, body: "{}", allowed: true},
		"larger than kept_body":   {path: chatPath, body: large, limits: Limits{KeptBody: 64 << 10}},
		"larger than kept_bytes":  {path: chatPath, body: large, limits: Limits{KeptBytes: 64 << 10}},
		"bound to its server":     {path: "/v1/responses", body: `{"previous_response_id":"r"}`},
		"not inference":           {path: "/job", body: "{}"},
		"its retry has been used": {path: chatPath, body: "{}", lost: 1},
	} {
		for _, entry := range []string{"n1", "n2"} {
			t.Run(name+" through "+entry, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w, arrived, finish, crashes := newWorld(t), make(chan struct{}), make(chan struct{}), make(chan struct{}, c.lost)
					limit := func(cfg *Config) {
						if cfg.Node == entry {
							cfg.Limits = c.limits
						}
					}
					first, reloader := w.addReloadable("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
						if _, _ = io.Copy(io.Discard, r.Body); r.URL.Path != c.path {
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
					}), limit)
					second := w.add("n2", echo, inferenceGroup, limit)
					w.setStandbys("n2")
					w.serve(first, 7)
					var client sync.WaitGroup
					defer client.Wait()
					client.Go(func() {
						if res, text, err := tryAsk(t, w.nodes[entry], "POST", c.path, c.body); err != nil || res.StatusCode != http.StatusOK {
							t.Errorf("the client got %v: %s", err, text)
						}
					})
					<-arrived
					err := reloader.Quiesce(t.Context(), shortDrain, false)
					if (err == nil) != c.allowed {
						t.Errorf("Quiesce returned %v", err)
					}
					if err == nil {
						w.serve(second, 8)
					} else {
						close(finish)
					}
				})
			})
		}
	}
}

func TestQuiesce_ServesAgainAfterARefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, mux := newWorld(t), http.NewServeMux()
		mux.Handle("/", echo)
		mux.HandleFunc("/job", func(w http.ResponseWriter, r *http.Request) {
			respond(w, r, "text/plain", "started")
			<-r.Context().Done()
		})
		n, reloader := w.addReloadable("n1", mux, shortHold)
		w.serve(n, 7)
		job, err := browser(t).Get("http://" + n.address + "/job")
		if err != nil {
			t.Fatal(err)
		}
		defer job.Body.Close()
		for _, force := range []bool{false, true} {
			if err := reloader.Quiesce(t.Context(), shortDrain, force); (err == nil) != force {
				t.Errorf("force %v: Quiesce returned %v", force, err)
			}
			if res, _ := ask(t, n, "POST", "/", "x"); (res.StatusCode == http.StatusOK) == force {
				t.Errorf("force %v: a new request got %s", force, res.Status)
			}
			if report := n.gate.server.Server("default").Report(); report.Accepting == force {
				t.Errorf("force %v: the server reports %+v", force, report)
			}
		}
	})
}

func TestRetire_AHeldRequestReachesTheServerThroughTheSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		old, retiring := w.addReloadable("n1", tell("the old gate's server", nil))
		w.serve(old, 7)
		if err := retiring.Quiesce(t.Context(), shortDrain, false); err != nil {
			t.Fatal(err)
		}
		client := visit(t, old)
		client.send(rawRequest("POST", "/", "x"))
		until(t, equals("held", old.gate.client.Held, 1))
		retiring.Follow(retiring.Table([]string{"default"}, nil))

		next, successor := w.addReloadable("n1", tell("n1", nil))
		w.serve(next, 9)
		table := successor.Table([]string{"default"}, map[string]Peer{"n1": {Address: next.address, Pass: next.gate.Pass()}})
		if err := retiring.Retire(t.Context(), func() *RoutingTable { return table }); err != nil {
			t.Error(err)
		}
		client.receives("POST", "n1 epoch=9 group=default x")
	})
}

// A draining primary cannot ask a retiring gate, which has given up its port.
func TestRetire_StreamsLeaveADrainingPrimary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		primary, quiescing := w.addReloadable("n1", newHalfway(t, 12))
		standby, _ := w.addReloadable("n2", newHalfway(t, 0))
		entry, retiring := w.addReloadable("n3", echo)
		w.setStandbys("n2")
		w.serve(primary, 7)
		follow := func(p Primary) {
			table := retiring.Table([]string{"default"}, map[string]Peer{
				"n1": {Address: primary.address, Pass: primary.gate.Pass()}, "n2": {Address: standby.address, Pass: standby.gate.Pass()},
			})
			routing := table.Groups["default"]
			routing.Primary = p
			table.Groups["default"] = routing
			retiring.Follow(table)
		}
		got, err := interrupted(t, entry, chatPath, completion(chatPath, ""), func() {
			until(t, equals("movable streams", func() int64 { return int64(primary.drain().AskToMove(t.Context(), "n3", protocol.DrainCount)) }, 1))
			follow(Primary{Node: "n1", Epoch: 7, Exists: true})
			w.hang("n3")
			if err := quiescing.Quiesce(t.Context(), func(string) time.Duration { return patienceOfTests }, false); err != nil {
				t.Error(err)
			}
			w.serve(standby, 9)
			follow(Primary{Node: "n2", Epoch: 9, Exists: true})
		})
		if err != nil || !strings.HasSuffix(got, "data: [DONE]\n\n") {
			t.Errorf("%v after %s", err, got)
		}
	})
}

func TestRoutingTable_SurvivesJSON(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n, r := w.addReloadable("n1", echo)
		w.setStandbys("n2")
		w.serve(n, 7)
		peer := Peer{Address: "host:1", Pass: "pass", Certificate: "\xff\x00\x80"}
		encoded, err := json.Marshal(r.Table([]string{"default"}, map[string]Peer{"n2": peer}))
		table := new(RoutingTable)
		if err != nil || json.Unmarshal(encoded, table) != nil {
			t.Fatalf("%v: %s", err, encoded)
		}
		r.Follow(table)
		w.setStandbys()
		cfg := n.gate.shared.Cluster
		known, _ := cfg.Peer("n2")
		got := []any{Peer(known), cfg.Primary("default").Node, cfg.Standbys("default"), cfg.Members("default"), cfg.Model("default", "n2"), cfg.Inference("default")}
		if want := []any{peer, "n1" + successorSuffix, []string{"n2"}, []string{"n2"}, "v1", true}; !reflect.DeepEqual(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}
