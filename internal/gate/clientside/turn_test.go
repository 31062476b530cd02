// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/base/turn"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// withTurns has a gate's server list some turns, and counts how often it is asked.
func withTurns(asked *atomic.Int64, patterns ...string) func(*proxy.Config) {
	return func(c *proxy.Config) {
		gatetest.OfKind("python")(c)
		gatetest.RetryAtOnce(c)
		for i := range c.Instances {
			c.Instances[i].Turns = func(context.Context) ([]string, error) {
				asked.Add(1)
				return patterns, nil
			}
		}
	}
}

func TestTurn_IsRepeatedWithOneKey(t *testing.T) {
	losses := map[string]func(http.ResponseWriter){
		"no response": func(http.ResponseWriter) { panic(http.ErrAbortHandler) },
		"half a response": func(w http.ResponseWriter) {
			w.Header().Set("Content-Length", "10")
			fmt.Fprint(w, "half")
			w.(http.Flusher).Flush()
		},
		"the lease has ended": func(w http.ResponseWriter) {
			w.Header().Set(turn.HeaderRepeat, "1")
			w.WriteHeader(http.StatusServiceUnavailable)
		},
	}
	gatetest.EachStep(t, func(t *testing.T, step gatetest.Step) {
		t.Helper()
		var asked atomic.Int64
		keys := make(chan string, 2)
		handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			keys <- turn.Key(r.Header)
			if len(keys) == 1 {
				losses[r.Header.Get("Loss")](w)
			}
		})
		_, entry := step.Start(t, handler, withTurns(&asked, "POST:/turns/*"))
		seen := map[string]bool{"": true}
		for loss := range losses {
			res, text := gatetest.Ask(t, entry, http.MethodPost, "/turns/a", "{}", "Loss", loss)
			if res.StatusCode != http.StatusOK || len(keys) != 2 {
				t.Fatalf("%s: got %d %s after %d attempts", loss, res.StatusCode, text, len(keys))
			}
			key := <-keys
			if key != <-keys || seen[key] {
				t.Errorf("%s: the key %q has changed, or is not the request's own", loss, key)
			}
			seen[key] = true
		}
		res, _ := gatetest.Ask(t, entry, http.MethodPost, "/plain", "{}", "Loss", "no response")
		if res.StatusCode != http.StatusBadGateway || <-keys != "" || asked.Load() != 1 {
			t.Errorf("another request got %d, and the server was asked %d times", res.StatusCode, asked.Load())
		}
	})
}

// The client's own retry would have another key.
func TestTurn_GivingUpInvitesNoRetry(t *testing.T) {
	for _, next := range []string{"no primary", "a primary without turns"} {
		synctest.Test(t, func(t *testing.T) {
			var asked, calls atomic.Int64
			w := gatetest.NewWorld(t)
			older := w.Add("n2", gatetest.Tell("n2", &calls), withTurns(&asked), gatetest.ShortHold)
			w.Serve(w.Add("n1", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
				if next == "no primary" {
					w.SetPrimary(routing.Primary{})
				} else {
					w.Serve(older, 8)
				}
				panic(http.ErrAbortHandler)
			}), withTurns(&asked, "POST:/**")), 7)

			res, text := gatetest.Ask(t, older, http.MethodPost, "/a", "{}")
			invites := res.Header.Get("Retry-After") != "" || res.Header.Get("X-Should-Retry") != "false"
			if res.StatusCode != http.StatusBadGateway || invites || calls.Load() != 0 ||
				!strings.Contains(text, "an effect") {
				t.Errorf("%s: got %d %v %s, and %d calls", next, res.StatusCode, res.Header, text, calls.Load())
			}
		})
	}
}
