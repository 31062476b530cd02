// SPDX-License-Identifier: Apache-2.0

package gate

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
)

func TestAppGate_RoutesWaitingRequestsAgain(t *testing.T) {
	const request = `{"model":"chat","prompt":"p"}`
	var zipped bytes.Buffer
	z := gzip.NewWriter(&zipped)
	_, _ = io.WriteString(z, request)
	_ = z.Close()
	for name, c := range map[string]struct {
		// alias is the old server's name for the model. With lookedUp, the gate knows that chat is an alias.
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
				w, routes := newWorld(t), []Route{{Model: "chat", Group: "new", ServedModel: "new-model"}}
				n := w.add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					body, _ := io.ReadAll(r.Body)
					_, _ = fmt.Fprintf(w, "got %s", body)
				}), func(c *Config) { c.Routes, c.Instances[0].Group = routes, "new" })
				w.serve(n, 1)
				table := func(routes []Route) *AppTable {
					return (&AppTable{Node: n.id, Quorum: true, Settings: Settings{Routes: routes, Limits: Limits{HoldTime: time.Hour}}, RoutingTable: RoutingTable{
						Groups: map[string]GroupRouting{"old": {Primary: Primary{Exists: true}}, "new": {Primary: Primary{Exists: true, Node: n.id, Epoch: 1}}},
						Peers:  map[string]Peer{n.id: {Address: n.address, Pass: n.gate.Pass()}},
					}}).WithPasses("laptop", time.Now().Add(time.Hour))
				}
				app, address := runAppGate(t)
				if err := app.Follow(table([]Route{{Model: "chat", Group: "old", ServedModel: c.alias}})); err != nil {
					t.Fatal(err)
				}
				old := app.current.Load()
				if c.lookedUp {
					old.lookups.set(lookupKey{"old", "chat"}, false)
				}
				response := make(chan string, 1)
				go func() {
					_, text, err := tryAsk(t, &node{address: address}, "POST", "/v1/completions", c.body, "Content-Type", "application/json", "Content-Encoding", c.encoding)
					response <- fmt.Sprint(text, err)
				}()
				until(t, func() error {
					if old.requests.Load() == 0 || (c.alias == "" || c.lookedUp) && old.client.Held() == 0 {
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
				until(t, func() error {
					if left := old.requests.Load() + old.client.Held() + old.shared.Kept.Load(); left != 0 {
						return fmt.Errorf("the old gate still counts %d requests or bytes", left)
					}
					return nil
				})
			})
		})
	}
}

func runAppGate(t *testing.T) (app *AppGate, address string) {
	t.Helper()
	app, err := NewAppGate(AppConfig{ID: "app"})
	if err != nil {
		t.Fatal(err)
	}
	l := listen(t)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- app.Run(ctx, l) }()
	t.Cleanup(func() { cancel(); <-done })
	return app, l.Addr().String()
}
