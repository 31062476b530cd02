// SPDX-License-Identifier: Apache-2.0

package serverside_test

import (
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestReport_RequestsFromBeforeAReload(t *testing.T) {
	const oneModel, adapters = `{"data":[{"id":"m"}]}`, `{"data":[{"id":"m"},{"id":"a"}]}`
	var (
		unread  = serverside.InstanceStatus{}
		idle    = serverside.InstanceStatus{Steps: 7}
		running = serverside.InstanceStatus{Steps: 7, Running: 16}
		backlog = serverside.InstanceStatus{Steps: 7, Running: 16, Queued: 80}
	)
	type readings = []serverside.InstanceStatus
	for name, c := range map[string]struct {
		models    string
		readings  readings
		unlimited int
		mixed     bool
	}{
		"a backlog leaves room for urgent requests": {oneModel, readings{unread, backlog}, 96, false},
		"it may wait for an adapter":                {adapters, readings{unread, backlog}, 96, true},
		"its queue has emptied":                     {adapters, readings{backlog, running}, 16, false},
		"a later backlog is not inherited":          {adapters, readings{idle, backlog}, 0, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var current atomic.Int64
				server := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					gatetest.Respond(w, r, "application/json", c.models)
				})
				w := gatetest.NewWorld(t)
				n1 := w.Add("n1", server, func(cfg *proxy.Config) {
					cfg.Instances[0].Kind = "vllm"
					cfg.Instances[0].Status = func() serverside.InstanceStatus { return c.readings[current.Load()] }
				})
				w.Serve(n1, 7)
				for i := range c.readings {
					current.Store(int64(i))
					n1.Server().Report()
					wait.Elapse(10 * time.Second)
				}
				if got := n1.Server().Report(); got.Unlimited != c.unlimited || got.Mixed != c.mixed {
					t.Errorf("unlimited: %d, mixed: %v", got.Unlimited, got.Mixed)
				}
			})
		})
	}
}
