// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	fake "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/api/appgate"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// appGate is a running "hanode gate".
type appGate struct {
	address string
	// stop sends the signal, and wait returns the result.
	stop func()
	wait func() error
}

func startAppGate(t *testing.T, creds credentials.TransportCredentials, members ...string) appGate {
	t.Helper()
	l, err := sockets.Listen("127.0.0.1:0")
	succeeds(t)(nil, err)
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	cfg := appgate.Config{
		Name:        "laptop",
		Members:     members,
		Credentials: creds,
		Logger:      slog.New(slog.NewTextHandler(t.Output(), nil)),
		StopTimeout: time.Minute,
	}
	go func() { done <- appgate.Run(ctx, cfg, l) }()
	g := appGate{l.Addr().String(), stop, sync.OnceValue(func() error { return <-done })}
	t.Cleanup(func() {
		stop()
		_ = g.wait()
	})
	return g
}

// appCluster has three engines, and an application gate whose bundle names one member.
type appCluster struct {
	*Cluster
	*engines
	t    *testing.T
	gate appGate
}

func withAppGate(t *testing.T, balance proxy.Balance, test func(*appCluster)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &engines{tb: t, mode: resume.Auto, all: map[string]*fake.Engine{}}
		c := New(t, Options{Configure: func(c *node.Config) {
			s.configure(c)
			c.HTTPListen = newAddress(t)
			c.Gate.Routes[0].Balance, c.Gate.Protect, c.Gate.IgnoreGroupHeader = balance, true, true
			c.Instances[0] = node.InstanceConfig{
				Address:  c.Instances[0].Address,
				Capacity: 2,
				Attach:   adapter.Config{Kind: "vllm", Target: s.all[c.NodeID].URL()},
			}
		}})
		c.WaitReady()
		wait.Elapse(5 * time.Second)
		test(&appCluster{c, s, t, startAppGate(t, insecure.NewCredentials(), c.Endpoints()[0])})
	})
}

// underLoad runs a fault under more streams than the servers have room for, and returns how many
// completed.
func (c *appCluster) underLoad(fault func()) uint64 {
	var over atomic.Bool
	var served atomic.Uint64
	var clients sync.WaitGroup
	client := httpClient(c.t)
	for i := range 8 {
		clients.Go(func() {
			for round := 0; !over.Load(); round++ {
				err := c.ask(
					within(c.t),
					client,
					c.gate.address,
					fmt.Sprint("question ", i, " ", round),
					new(atomic.Int64),
				)
				if err != nil {
					c.t.Errorf("client %d, round %d: %v", i, round, err)
					return
				}
				served.Add(1)
			}
		})
	}
	func() {
		defer clients.Wait()
		defer over.Store(true)
		wait.Elapse(1500 * time.Millisecond)
		fault()
		wait.Elapse(3 * time.Second)
	}()
	return served.Load()
}

func TestAppGate_SurvivesEachHost(t *testing.T) {
	t.Parallel()
	for name, balance := range map[string]proxy.Balance{"one primary": "", "balanced": proxy.BalanceSpread} {
		t.Run(name, func(t *testing.T) {
			withAppGate(t, balance, func(c *appCluster) {
				c.expectLeaseLoss()
				c.underLoad(func() {
					for _, m := range c.Running() {
						m.Crash()
						wait.Elapse(6 * time.Second)
						m.Start()
						c.WaitReady()
						wait.Elapse(3 * time.Second)
					}
				})
			})
		})
	}
}

func TestAppGate_ServesAndStartsWithoutAQuorum(t *testing.T) {
	withAppGate(t, proxy.BalanceSpread, func(c *appCluster) {
		c.expectLeaseLoss()
		all, members := c.Running(), c.Endpoints()
		c.underLoad(func() {
			all[0].Crash()
			all[1].Crash()
		}) // with the only member in its bundle
		all[2].Crash()
		all[2].Start()
		c.gate = startAppGate(c.t, insecure.NewCredentials(), members...)
		c.underLoad(func() {})
	})
}

// The primary cannot call the gate, and must still have it move a stream that would outlast the
// drain.
func TestAppGate_MovesStreamsInASwitchover(t *testing.T) {
	withAppGate(t, "", func(c *appCluster) {
		for _, e := range c.all {
			succeeds(c.t)(nil, e.SetFault(fake.Fault{TokensPerSecond: 4}))
		}
		done := make(chan error, 1)
		go func() { done <- c.ask(within(c.t), httpClient(c.t), c.gate.address, "slow", new(atomic.Int64)) }()
		wait.Elapse(2 * time.Second)
		began := time.Now()
		succeeds(c.t)(
			pb.NewGroupServiceClient(dial(c.t, c.WaitLeader())).Switchover(within(c.t), &pb.SwitchoverRequest{}),
		)
		if took := time.Since(began); took > 3*time.Second || len(done) > 0 {
			c.t.Errorf("the switchover took %v, and %d streams ended before it", took, len(done))
		}
		succeeds(c.t)(nil, <-done)
	})
}

func TestAppGate_IsListedAndCounted(t *testing.T) {
	withAppGate(t, proxy.BalanceSpread, func(c *appCluster) {
		listed := func(m *Member) []*pb.AppGateStatus {
			status, err := pb.NewClusterServiceClient(dial(c.t, m)).Status(within(c.t), &pb.StatusRequest{
				AskOthers: true,
			})
			succeeds(c.t)(nil, err)
			return status.GetAppGates()
		}
		served := c.underLoad(func() {})
		if code, _, _ := fetch(c.t, "POST", "http://"+c.gate.address+"/sleep", ""); code != http.StatusForbidden {
			c.t.Errorf("/sleep got %d", code)
		}
		wait.Elapse(3 * time.Second)
		for _, m := range c.Running() {
			gates := listed(m)
			if len(gates) != 1 ||
				gates[0].GetName() != "laptop" ||
				gates[0].GetTraffic().GetRequests().GetServed() != served {
				c.t.Errorf("%s lists %v, want one gate with %d requests", m.ID, gates, served)
			}
		}
		last := make(chan error, 1)
		go func() { last <- c.ask(within(c.t), httpClient(c.t), c.gate.address, "last", new(atomic.Int64)) }()
		wait.Elapse(300 * time.Millisecond)
		c.gate.stop()
		succeeds(c.t)(nil, <-last)
		succeeds(c.t)(nil, c.gate.wait())
		wait.Elapse(3 * time.Second)
		report, err := pb.NewAvailabilityServiceClient(dial(c.t, c.WaitLeader())).GetAvailability(
			within(c.t),
			&pb.GetAvailabilityRequest{},
		)
		counts := report.GetRequests().GetCounts()
		if err != nil || counts.GetServed() != served+1 || counts.GetFailed() > 0 || len(listed(c.WaitLeader())) > 0 {
			c.t.Errorf("got %v, %v and gates %v; want %d served and no gate",
				counts, err, listed(c.WaitLeader()), served+1)
		}
	})
}

func TestAppGate_LearnsRoutesAndMembers(t *testing.T) {
	withAppGate(t, proxy.BalanceSpread, func(c *appCluster) {
		aliased := func() (int, string) {
			code, _, body := fetch(c.t, "POST", "http://"+c.gate.address+"/team/v1/completions",
				`{"model":"gpt-4o","prompt":"hi","max_tokens":2}`)
			return code, body
		}
		if code, body := aliased(); code != http.StatusForbidden {
			c.t.Fatalf("before the route exists: %d %s", code, body)
		}
		c.underLoad(func() {
			for _, m := range c.Running() {
				m.Stop()
				route := proxy.Route{
					Path:        "/team",
					StripPath:   true,
					Model:       "gpt-4o",
					ServedModel: fake.DefaultModel,
					Balance:     proxy.BalanceSpread,
				}
				m.Config().Gate.Routes = append([]proxy.Route{route}, m.Config().Gate.Routes...)
				m.Start()
				c.WaitReady()
				wait.Elapse(2 * time.Second)
			}
		})
		if code, body := aliased(); code != http.StatusOK || !strings.Contains(body, `"gpt-4o"`) {
			c.t.Errorf("the new route: %d %s", code, body)
		}
	})
}

func TestAppGate_StoresResponses(t *testing.T) {
	withResponseStore(t, func(t *testing.T, s *responseStore) {
		t.Helper()
		url := "http://" + startAppGate(t, insecure.NewCredentials(), s.Endpoints()...).address + "/v1/responses"
		call := func(method, path, body, key string, status int, want string) string {
			t.Helper()
			code, _, got := fetch(t, method, url+path, body, "Authorization: Bearer "+key)
			if code != status || !strings.Contains(got, want) {
				t.Fatalf("%s %s %s: got %d %s, want %d %s", method, path, body, code, got, status, want)
			}
			_, id, _ := strings.Cut(got, `"id":"resp_ha`)
			id, _, _ = strings.Cut(id, `"`)
			return "resp_ha" + id
		}
		next := func(id, fields string) string { return fmt.Sprintf(`{"previous_response_id":%q,%s}`, id, fields) }
		id := call("POST", "", next(s.create("", `"input":"a"`, 200, "A"), `"input":"b","stream":true`), s.key, 200,
			"a A b")
		call("POST", "", next(id, `"input":"c"`), "other key", 404, "not found")
		call("GET", "/"+id, "", "other key", 404, "not found")
		call("POST", "", `{"input":"c","store":false}`, s.key, 200, `"store":false`)
		s.expectLeaseLoss()
		for _, m := range s.Running() { // one of them is the member that began the turn
			func() {
				var crashed sync.WaitGroup
				defer crashed.Wait()
				crashed.Go(func() {
					wait.Elapse(500 * time.Millisecond)
					m.Crash()
				})
				id = call("POST", "", next(id, `"input":"slow"`), s.key, 200, "a A b B")
			}()
			m.Start()
			s.WaitReady()
		}
		s.create(id, `"input":"d"`, 200, `"a A b B slow SLOW slow SLOW slow SLOW d"`)
		call("GET", "/"+id, "", s.key, 200, "SLOW")
		call("DELETE", "/"+id, "", s.key, 200, "deleted")
		s.call("GET", "/v1/responses/"+id, "", 404, "not found")
	})
}

func TestAppGate_ExplainsAnOldCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, err := sockets.Listen("127.0.0.1:0")
		succeeds(t)(nil, err)
		old := grpc.NewServer()
		go func() { _ = old.Serve(l) }()
		defer old.Stop()
		err = startAppGate(t, insecure.NewCredentials(), l.Addr().String(), newAddress(t)).wait()
		if err == nil || !strings.Contains(err.Error(), feature.ErrOlderPeer.Error()) {
			t.Errorf("got %v", err)
		}
	})
}

func TestAppGate_BalancesItsFirstRequests(t *testing.T) {
	withAppGate(t, proxy.BalanceSpread, func(c *appCluster) {
		var clients sync.WaitGroup
		client := httpClient(c.t)
		for i := range 6 { // as many as the servers have room for
			clients.Go(func() {
				err := c.ask(within(c.t), client, c.gate.address, fmt.Sprint("burst ", i), new(atomic.Int64))
				if err != nil {
					c.t.Error(err)
				}
			})
		}
		clients.Wait()
		for name, engine := range c.all {
			got := 0
			for _, r := range engine.Requests().Requests {
				if strings.HasPrefix(r.Prompt, "burst ") {
					got++
				}
			}
			if got != 2 {
				c.t.Errorf("%s got %d of the 6 requests, want 2", name, got)
			}
		}
	})
}
