// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/credentials/insecure"

	fake "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The weights of a server, as the size that it reports.
const unknownWeights, oldWeights, newWeights = 0, 1000, 2000

// weighedCluster has a llama.cpp beside each node, and an application gate. All begin with oldWeights.
type weighedCluster struct {
	*Cluster
	t       *testing.T
	engines map[string]*fake.Engine
	primary *Member
	// standbys are in the order of their IDs.
	standbys []*Member
	app      string
	client   *http.Client
}

func withWeights(t *testing.T, configure func(*node.Config), test func(*weighedCluster)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &weighedCluster{t: t, engines: map[string]*fake.Engine{}, client: httpClient(t)}
		c.Cluster = New(t, Options{Configure: func(cfg *node.Config) {
			address := newAddress(t)
			c.startEngine(cfg.NodeID, address, oldWeights)
			cfg.Gate.Listen = newAddress(t)
			cfg.Gate.StopTimeout = time.Minute
			cfg.Gate.Routes = []proxy.Route{{Resume: resume.Auto, Balance: proxy.BalanceSpread}}
			cfg.Instances[0] = node.InstanceConfig{
				Address: address,
				Attach:  adapter.Config{Kind: "llamacpp", Target: "http://" + address},
			}
			if configure != nil {
				configure(cfg)
			}
		}})
		c.WaitReady()
		c.primary, _ = c.WaitPrimary(0)
		c.standbys = c.Others(c.primary)
		c.app = startAppGate(t, insecure.NewCredentials(), c.Endpoints()...).address
		wait.Elapse(5 * time.Second)
		test(c)
	})
}

func unbalanced(cfg *node.Config) { cfg.Gate.Routes[0].Balance = "" }

func (c *weighedCluster) startEngine(id, address string, weights int) {
	engine := fake.New(fake.Config{
		Dialect:    "llamacpp",
		HTTP:       address,
		Listen:     sockets.Listen,
		Options:    []string{"metrics"},
		Parameters: weights,
		Fault:      fake.Fault{TokensPerSecond: 10},
	})
	if err := engine.Start(); err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() {
		engine.Kill()
		<-engine.Done()
	})
	<-engine.Loaded()
	c.engines[id] = engine
}

// restart stops a node and its server in order, and starts them with some weights.
func (c *weighedCluster) restart(m *Member, weights int) {
	m.Stop()
	c.engines[m.ID].Kill()
	<-c.engines[m.ID].Done()
	c.startEngine(m.ID, m.Config().Instances[0].Address, weights)
	m.Start()
	c.WaitReady()
	wait.Elapse(5 * time.Second)
}

// complete streams an answer of so many tokens, at ten a second. It returns the node that began a balanced
// one, and the events.
func (c *weighedCluster) complete(gate string, tokens int) (server, events string) {
	body := fmt.Sprintf(`{"prompt":"at %v","temperature":0,"max_tokens":%d,"stream":true}`, time.Now(), tokens)
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	req, _ := http.NewRequestWithContext(
		ctx,
		http.MethodPost,
		"http://"+gate+"/v1/completions",
		strings.NewReader(body),
	)
	res, err := c.client.Do(req)
	if err != nil {
		return "", err.Error()
	}
	defer res.Body.Close()
	text, _ := io.ReadAll(res.Body) // the caller looks at its end
	return res.Header.Get("X-Ha-Server"), string(text)
}

func isWhole(events string) bool {
	return strings.HasSuffix(events, "data: [DONE]\n\n") && !strings.Contains(events, `"error"`)
}

// expectServers fails unless the requests through every gate reach exactly these servers.
func (c *weighedCluster) expectServers(want ...*Member) {
	c.t.Helper()
	var ids, got []string
	for _, m := range want {
		ids = append(ids, m.ID)
	}
	for _, gate := range append(gatesOf(c.Running()), c.app) {
		for range 20 {
			server, events := c.complete(gate, 1)
			if !isWhole(events) {
				c.t.Fatalf("a request through %s failed: %s", gate, events)
			}
			got = append(got, server)
		}
	}
	slices.Sort(ids)
	slices.Sort(got)
	if got = slices.Compact(got); !slices.Equal(got, ids) {
		c.t.Errorf("the requests reached %q, want %q", got, ids)
	}
}

// expectNamed fails unless status says of exactly these servers that their weights differ.
func (c *weighedCluster) expectNamed(want ...*Member) {
	c.t.Helper()
	service := pb.NewClusterServiceClient(dial(c.t, c.Running()[0]))
	status, err := service.Status(within(c.t), &pb.StatusRequest{AskOthers: true})
	if err != nil {
		c.t.Fatal(err)
	}
	var ids, named []string
	for _, m := range want {
		ids = append(ids, m.ID)
	}
	for _, message := range status.GetProblemDetails() {
		if p := problem.FromProto(message); p.Code == problem.ServerWeightsDiffer {
			named = append(named, p.Node)
		}
	}
	slices.Sort(named)
	if !slices.Equal(named, ids) {
		c.t.Errorf("status names %q, want %q: %q", named, ids, status.GetProblems())
	}
}

// interruptStream begins a stream at the application gate, and then calls interrupt.
func (c *weighedCluster) interruptStream(interrupt func()) (server, events string) {
	var stream sync.WaitGroup
	stream.Go(func() { server, events = c.complete(c.app, 100) })
	wait.Elapse(2 * time.Second)
	interrupt()
	stream.Wait()
	return server, events
}

func TestWeights_OtherWeightsGetNoRequests(t *testing.T) {
	// With nine nodes, replicas learn of each other from a voter's directory.
	for _, size := range []int{3, 9} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			withWeights(t, nil, func(c *weighedCluster) {
				for i := len(c.Members); i < size; i++ {
					const replica = true
					c.Join(fmt.Sprint("r", i), replica)
				}
				c.WaitReady()
				odd := c.Others(c.primary)[size-2]
				c.restart(odd, newWeights)
				c.expectServers(c.Others(odd)...)
				c.expectNamed(odd)

				c.restart(odd, oldWeights)
				c.expectServers(c.Members...)
				c.expectNamed()
			})
		})
	}
}

func TestWeights_ThePrimarysWin(t *testing.T) {
	withWeights(t, nil, func(c *weighedCluster) {
		for _, m := range c.standbys {
			c.restart(m, newWeights)
		}
		c.expectServers(c.primary)
		c.expectNamed(c.standbys...)
	})
}

func TestWeights_UnknownOnesHarmNobody(t *testing.T) {
	withWeights(t, nil, func(c *weighedCluster) {
		c.restart(c.standbys[0], unknownWeights)
		c.expectServers(c.Members...)
		c.expectNamed()
	})
}

func TestWeights_AreComparedWithinAVersion(t *testing.T) {
	versioned := func(cfg *node.Config) { cfg.Instances[0].Version = &pb.ModelRef{Name: "chat", Version: "v1"} }
	withWeights(t, versioned, func(c *weighedCluster) {
		c.expectServers(c.Members...)
		c.restart(c.standbys[0], newWeights)
		c.expectServers(c.primary, c.standbys[1])
		c.expectNamed(c.standbys[0])
	})
}

func TestWeights_AVariantExcusesOnlyItsOwnServer(t *testing.T) {
	withWeights(t, nil, func(c *weighedCluster) {
		c.standbys[0].Stop()
		c.standbys[0].Config().Instances[0].Variant = "q4"
		for _, m := range c.standbys {
			c.restart(m, newWeights)
		}
		c.expectServers(c.primary, c.standbys[0])
		c.expectNamed(c.standbys[1])
	})
}

func TestWeights_StreamsContinueOnlyOnTheirOwn(t *testing.T) {
	for name, configure := range map[string]func(*node.Config){"balanced": nil, "unbalanced": unbalanced} {
		t.Run(name+", none left", func(t *testing.T) {
			withWeights(t, configure, func(c *weighedCluster) {
				for _, m := range c.standbys {
					c.restart(m, newWeights)
				}
				_, events := c.interruptStream(c.engines[c.primary.ID].Kill)
				if isWhole(events) || !strings.Contains(events, "other weights") {
					c.t.Errorf("the stream ends with %q", events[max(0, len(events)-300):])
				}
				if _, events := c.complete(c.app, 1); !isWhole(events) {
					c.t.Errorf("the next request fails: %s", events)
				}
			})
		})
	}

	t.Run("a failover prefers the same", func(t *testing.T) {
		withWeights(t, unbalanced, func(c *weighedCluster) {
			c.standbys[0].Stop()
			c.standbys[0].Config().Instances[0].Tags = &pb.InstanceTags{Priority: 1}
			c.restart(c.standbys[0], newWeights)
			_, epoch := c.WaitPrimary(0)
			if _, events := c.interruptStream(c.engines[c.primary.ID].Kill); !isWhole(events) {
				c.t.Errorf("the stream ends with %q", events[max(0, len(events)-300):])
			}
			if next, _ := c.WaitPrimary(epoch); next != c.standbys[1] {
				c.t.Errorf("%s took over, want %s", next.ID, c.standbys[1].ID)
			}
		})
	})
}

func TestWeights_NoHedgeOnOtherWeights(t *testing.T) {
	withWeights(t, nil, func(c *weighedCluster) {
		for _, m := range c.standbys {
			c.restart(m, newWeights)
		}
		engine := c.engines[c.primary.ID]
		working := engine.Fault()
		var next, nextEvents string
		server, events := c.interruptStream(func() {
			succeeds(c.t)(nil, engine.SetFault(fake.Fault{Hang: fake.HangEngine}))
			var request sync.WaitGroup
			request.Go(func() { next, nextEvents = c.complete(c.app, 1) })
			wait.Elapse(4 * time.Second)
			succeeds(c.t)(nil, engine.SetFault(working))
			request.Wait()
		})
		if server != c.primary.ID || next != c.primary.ID || !isWhole(events) || !isWhole(nextEvents) {
			c.t.Errorf("%s and %s answered, want %s: %s%s", server, next, c.primary.ID, events, nextEvents)
		}
	})
}

// The streams outlast the drain timeout, and the last ones with the old weights cannot move.
func TestWeights_ReplacedOneAtATime(t *testing.T) {
	withWeights(t, nil, func(c *weighedCluster) {
		const tokens = 250
		var over atomic.Bool
		var clients sync.WaitGroup
		for range 4 {
			clients.Go(func() {
				for !over.Load() {
					if _, events := c.complete(c.app, tokens); !isWhole(events) {
						c.t.Errorf("a stream ends with %q", events[max(0, len(events)-300):])
						return
					}
				}
			})
			wait.Elapse(6 * time.Second)
		}
		for _, m := range append(c.standbys, c.primary) {
			c.restart(m, newWeights)
		}
		over.Store(true)
		clients.Wait()
		c.expectServers(c.Members...)
		c.expectNamed()
	})
}
