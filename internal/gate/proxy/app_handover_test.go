// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/upstream"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/metrictest"
)

func TestAppGate_RoutesWaitingRequestsAgain(t *testing.T) {
	const request = `{"model":"chat","prompt":"p"}`
	var zipped bytes.Buffer
	z := gzip.NewWriter(&zipped)
	_, _ = io.WriteString(z, request)
	_ = z.Close()
	for name, c := range map[string]struct {
		// alias is the old server's name for the model. With lookedUp, the gate knows that chat is
		// an alias.
		alias, body, encoding string
		lookedUp              bool
	}{
		"held":                  {body: request},
		"held, and renamed":     {body: request, alias: "old-model", lookedUp: true},
		"held, and compressed":  {body: zipped.String(), encoding: "gzip", alias: "old-model", lookedUp: true},
		"waiting for the names": {body: request, alias: "old-model"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, routes := gatetest.NewWorld(
					t,
				), []proxy.Route{
					{Model: "chat", Group: "new", ServedModel: "new-model"},
				}
				n := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					body, _ := io.ReadAll(r.Body)
					_, _ = fmt.Fprintf(w, "got %s", body)
				}), func(c *proxy.Config) { c.Routes, c.Instances[0].Group = routes, "new" })
				w.Serve(n, 1)
				table := func(routes []proxy.Route) *proxy.AppTable {
					return (&proxy.AppTable{
						Node:     n.ID,
						Quorum:   true,
						Settings: proxy.Settings{Routes: routes, Limits: proxy.Limits{HoldTime: time.Hour}},
						Groups: map[string]routing.Group{
							"old": {Primary: routing.Primary{Exists: true}},
							"new": {Primary: routing.Primary{Exists: true, Node: n.ID, Epoch: 1}},
						},
						Peers: map[string]routing.Peer{n.ID: {Address: n.Address, Pass: n.Gate.Pass()}},
					}).WithPasses("laptop", time.Now().Add(time.Hour))
				}
				app, address := runAppGate(t)
				err := app.Follow(table([]proxy.Route{{Model: "chat", Group: "old", ServedModel: c.alias}}))
				if err != nil {
					t.Fatal(err)
				}
				old := app.Current()
				if c.lookedUp {
					old.RememberAlias("old", "chat")
				}
				response := make(chan string, 1)
				go func() {
					_, text, err := gatetest.TryAsk(
						t,
						&gatetest.Node{Address: address},
						"POST",
						"/v1/completions",
						c.body,
						"Content-Type",
						"application/json",
						"Content-Encoding",
						c.encoding,
					)
					response <- fmt.Sprint(text, err)
				}()
				gatetest.Until(t, func() error {
					if gauge(t, old, "requests") == 0 ||
						(c.alias == "" || c.lookedUp) && gauge(t, old, "held_requests") == 0 {
						return io.ErrNoProgress
					}
					return nil
				})
				if err := app.Follow(table(routes)); err != nil {
					t.Fatal(err)
				}
				if got := <-response; !strings.HasPrefix(got, `got {"model":"new-model","prompt":"p"}`) {
					t.Errorf("the client has %s", got)
				}
				gatetest.Until(t, func() error {
					left := gauge(t, old, "requests") + gauge(t, old, "held_requests") + gauge(t, old, "kept_bytes")
					if left != 0 {
						return fmt.Errorf("the old gate still counts %d requests or bytes", left)
					}
					return nil
				})
			})
		})
	}
}

func runAppGate(t *testing.T) (app *proxy.AppGate, address string) {
	t.Helper()
	return runAppGateWith(t, proxy.AppConfig{ID: "app"})
}

func runAppGateWith(t *testing.T, cfg proxy.AppConfig) (app *proxy.AppGate, address string) {
	t.Helper()
	app, err := proxy.NewAppGate(cfg)
	if err != nil {
		t.Fatal(err)
	}
	l := gatetest.Listen(t)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- app.Run(ctx, l) }()
	t.Cleanup(func() {
		cancel()
		<-done
	})
	return app, l.Addr().String()
}

// gauge reads one of a gate's gauges that has no labels.
func gauge(t *testing.T, g *proxy.Gate, name string) int64 {
	t.Helper()
	value, ok := metrictest.Scrape(t, g.Collectors()...)["hastate_gate_"+name]
	if !ok {
		t.Fatalf("the gate has no gauge %s", name)
	}
	return int64(value)
}

func TestAppTable_ARenewedPassKeepsTheConnections(t *testing.T) {
	connectionPool := func(secret string, life time.Duration) string {
		var table proxy.AppTable
		table.Peers = map[string]routing.Peer{"n1": {Address: "host:1", Pass: secret}}
		peer := table.WithPasses("laptop", time.Now().Add(life)).Peers["n1"]
		return upstream.PoolName(peer, "n1")
	}
	first := connectionPool("secret", time.Hour)
	if connectionPool("secret", 2*time.Hour) != first {
		t.Error("a renewed pass needs new connections")
	}
	if connectionPool("after a reload", time.Hour) == first {
		t.Error("a new process is reached through the connections to the old one")
	}
}

func TestAppTable_HasAHoldTimeOnlyIfTheUserHasSetOne(t *testing.T) {
	for _, holdTime := range []time.Duration{0, 30 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			n := gatetest.NewWorld(t).Add("n1", nil, func(c *proxy.Config) { c.Limits.HoldTime = holdTime })
			table := n.Gate.AppTable(nil, nil)
			if got := table.Settings.Limits.HoldTime; got != holdTime {
				t.Errorf("the hold time is %v, want %v", got, holdTime)
			}
		})
	}
}
