// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate"
	fake "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The model arrives minutes after the servers have started. No promotion is tried before, and all
// servers load it afterward.
func TestFailover_OllamaWaitsForThePull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := func(address, model string) *fake.Engine {
			e := fake.New(
				fake.Config{Dialect: "ollama", HTTP: address, Models: []string{model}, Listen: sockets.Listen},
			)
			if err := e.Start(); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(e.Kill)
			return e
		}
		engines := map[string]*fake.Engine{}
		c := New(t, Options{NoInstances: true, Configure: func(cfg *node.Config) {
			e := start("", "other:latest")
			address := strings.TrimPrefix(e.URL(), "http://")
			engines[address], cfg.Gate.Listen = e, newAddress(t)
			cfg.Instances = []node.InstanceConfig{{
				Group:   hastate.DefaultGroup,
				Address: address,
				Attach:  adapter.Config{Kind: "ollama", Target: e.URL(), Model: "wanted"},
			}}
		}})
		state := c.WaitLeader().Node().Machine()
		wait.Elapse(2 * time.Minute)
		if g, _ := state.Group(hastate.DefaultGroup); g.GetEpoch() != 0 || g.GetHeld() {
			t.Fatalf("before the pull: %v", g)
		}
		for address, e := range engines {
			e.Kill()
			start(address, "wanted:latest")
		}
		c.WaitPrimary(0)
		wait.Elapse(15 * time.Second)
		for _, in := range state.Instances(hastate.DefaultGroup) {
			if in.GetState() != pb.InstanceState_INSTANCE_STATE_READY {
				t.Errorf("after the pull: %v", in)
			}
		}
	})
}
