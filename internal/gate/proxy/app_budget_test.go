// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"net/http"
	"runtime/debug"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestAppGate_HasTheBudgetOfItsFleet(t *testing.T) {
	const memory = 1 << 40
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(memory))

	for given, want := range map[int64]int64{0: 0, 1 << 20: 1 << 20, memory: memory / 4} {
		synctest.Test(t, func(t *testing.T) {
			f := startFleet(t, tellGroup, true, func(c *proxy.Config) { c.Limits.KeptBytes = given })
			if sent := f.nodes[0].Gate.AppTable(nil, nil).Settings.Limits.KeptBytes; sent != given {
				t.Errorf("a member with kept_bytes %d sends %d", given, sent)
			}
			if got := f.app.Current().AppTable(nil, nil).Settings.Limits.KeptBytes; got != want {
				t.Errorf("with kept_bytes %d, the application gate has %d, want %d", given, got, want)
			}
		})
	}
}

func TestFleet_FullBufferBlamesNoPrimary(t *testing.T) {
	const budget = 1 << 20
	request := `{"model":"chat","input":"` + strings.Repeat("x", budget/6) + `"}`
	server := func(_, _ string, w http.ResponseWriter, r *http.Request) {
		gatetest.Respond(w, r, "application/json", `{"output":[]}`)
	}
	for _, withApp := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f := startFleet(t, server, withApp, gatetest.WithStore(t), func(c *proxy.Config) {
				c.Limits.KeptBytes = budget
				c.Limits.HoldTime = time.Second
				c.StoreResponses = false
				c.Routes[0].StoreResponses = true
			})
			for _, node := range f.nodes {
				node.Shared.Kept.Add(budget)
				defer node.Shared.Kept.Add(-budget)
			}
			res, text := gatetest.Ask(t, f.entry, "POST", "/v1/responses", request, "Authorization", "Bearer all")
			if res.StatusCode != 503 || !strings.Contains(text, `"code":"gate_busy"`) ||
				strings.Contains(text, "primary") {
				t.Errorf("got %d %.300s", res.StatusCode, text)
			}
		})
	}
}
