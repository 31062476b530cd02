// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/server"
)

// goHosts is a cluster whose servers use package server. Its tests follow
// python/tests/test_failover.py.
type goHosts struct {
	*Cluster

	t       *testing.T
	config  server.Config
	servers sync.Map // by node ID
}

// newGoHosts starts three hosts, each with an embedded node and a gate.
func newGoHosts(t *testing.T, config server.Config) *goHosts {
	t.Helper()
	h := &goHosts{t: t, config: config}
	h.Cluster = New(t, Options{NoInstances: true, Configure: func(c *node.Config) {
		c.Gate.Listen = newAddress(t)
		h.attach(c)
	}})
	return h
}

// attach gives a node a new server.
func (h *goHosts) attach(c *node.Config) {
	config := h.config
	config.Logger = c.Logger
	var err error
	config.Client, err = client.Dial(client.Options{Endpoints: append([]string{c.Listen}, c.Join...)})
	succeeds(h.t)(nil, err)
	s := server.New(config)
	h.t.Cleanup(func() { succeeds(h.t)(nil, errors.Join(s.Close(), config.Client.Close())) })
	h.servers.Store(c.NodeID, s)
	c.Instances = []node.InstanceConfig{{
		Group:   hastate.DefaultGroup,
		Address: httpServer(h.t, s.Handler(appendTurn)).Listener.Addr().String(),
		Attach:  adapter.Config{Kind: adapter.KindGRPC, Service: s.Service()},
	}}
}

// appendTurn stores the turn with the number in the path, unless an earlier attempt has.
func appendTurn(w http.ResponseWriter, r *http.Request, lease *server.Lease) error {
	w.Header().Set("X-HA-Model-Version", "the gate must drop this")
	turn, _ := strconv.Atoi(r.URL.Path[1:])
	chat := lease.Sessions().Conversation("chat", client.ConversationOptions{})
	length, err := chat.Len(r.Context())
	if err != nil || length > turn {
		return err
	}
	_, err = chat.AppendAt(r.Context(), turn, []byte(r.URL.Path[1:]))
	return err
}

func (h *goHosts) begin(m *Member) (context.Context, *server.Lease, func()) {
	s, _ := h.servers.Load(m.ID)
	ctx, lease, done, err := s.(*server.Server).Begin(h.t.Context())
	succeeds(h.t)(nil, err)
	return ctx, lease, done
}

// awaitServing is Cluster.WaitPrimary for servers that are not a Member.Instance.
func awaitServing(t *testing.T, c *Cluster) *Member {
	t.Helper()
	asker := c.Client()
	var p client.Primary
	wait.Until(t, Patience, func() (err error) {
		p, err = asker.Primary(t.Context(), "")
		return err
	})
	return c.Member(p.NodeID)
}

func TestServer_ConversationsSurviveKills(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var running atomic.Int32
		h := newGoHosts(t, server.Config{WhilePrimary: func(ctx context.Context, _ *server.Lease) error {
			if running.Add(1) > 1 {
				t.Error("the singleton runs twice")
			}
			<-ctx.Done()
			running.Add(-1)
			return nil
		}})
		var acknowledged [][]byte
		for range 3 {
			victim := awaitServing(t, h.Cluster)
			gate := "http://" + h.Others(victim)[0].Config().Gate.Listen + "/"
			var kill sync.WaitGroup
			for i := range 10 {
				if i == 5 {
					kill.Go(victim.Crash)
				}
				turn := strconv.Itoa(len(acknowledged))
				wait.Until(t, Patience, func() error {
					if status, _, body := fetch(t, http.MethodPut, gate+turn, ""); status != http.StatusOK {
						return errors.New(body)
					}
					return nil
				})
				acknowledged = append(acknowledged, []byte(turn))
			}
			kill.Wait()
			wait.Elapse(3 * lan.Lease)
			h.attach(victim.Config())
			victim.Start()
			wait.Elapse(3 * lan.Lease)
		}
		wantItems(t, h.Client().Sessions("").Conversation("chat", client.ConversationOptions{}), acknowledged...)
	})
}

// A server whose clock stood still believes in its lease, like one that froze after its last check.
func TestServer_PausedPrimaryIsFenced(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		old, epoch := c.WaitPrimary(0)
		leaseOf := func(now clock.Clock) *server.Lease {
			s := server.New(server.Config{Client: c.Client(), Clock: now, Logger: old.Config().Logger})
			t.Cleanup(func() { succeeds(t)(nil, s.Close()) })
			succeeds(t)(s.Service().Promote(t.Context(), &pb.PromoteRequest{Epoch: epoch, LeaseMs: 1000}))
			_, lease, done, err := s.Begin(t.Context())
			succeeds(t)(nil, err)
			done()
			return lease
		}
		write := func(lease *server.Lease, value string) error {
			_, err := lease.Sessions().
				Put(t.Context(), &pb.PutRequest{Session: &pb.Session{Id: "s", Value: []byte(value)}})
			return err
		}

		var now clock.Fake
		woken := leaseOf(&now)
		succeeds(t)(nil, write(woken, "s"))
		now.Advance(time.Second)
		if err := write(woken, "late"); !errors.Is(err, server.ErrNotPrimary) {
			t.Errorf("a write after the lease, but before the failover: %v", err)
		}

		unaware := leaseOf(&now)
		makePrimary(t, c, c.Others(old)[0])
		if err := write(unaware, "late"); !errors.Is(err, hastate.ErrFenced) || unaware.Check() == nil {
			t.Errorf("a write after the failover: %v; the lease then: %v", err, unaware.Check())
		}
		awaitSession(t, "s", c.Members...)
	})
}

func TestServer_GetsWholeTimeouts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const almost = 9900 * time.Millisecond // of the 10 s for a promotion, and for a drain
		var promotions atomic.Int32
		h := newGoHosts(t, server.Config{OnPromote: func(ctx context.Context, _ *server.Lease) error {
			if promotions.Add(1) == 1 {
				<-ctx.Done()
			} else {
				wait.Elapse(almost)
			}
			return ctx.Err()
		}})
		wait.Elapse(2 * almost)
		primary := awaitServing(t, h.Cluster)
		var problems []string
		for _, m := range h.Members {
			problems = append(problems, m.Node().Problems()...)
		}
		const advice = "longer than 10s: allow more with 'hactl group set default --promote-timeout 20s'"
		if !strings.Contains(fmt.Sprint(problems), advice) {
			t.Errorf("after a promotion that timed out, the problems are %q", problems)
		}

		ctx, _, done := h.begin(primary)
		go func() {
			defer done()
			wait.Elapse(almost)
			if ctx.Err() != nil {
				t.Errorf("a request was cut within the drain time: %v", context.Cause(ctx))
			}
		}()
		succeeds(t)(pb.NewGroupServiceClient(dial(t, primary)).Switchover(t.Context(), &pb.SwitchoverRequest{}))
	})
}

func TestGate_NamesTheModelVersion(t *testing.T) {
	t.Parallel()
	for _, model := range []*pb.ModelRef{nil, version(1)} {
		synctest.Test(t, func(t *testing.T) {
			h := newGoHosts(
				t,
				server.Config{Model: model, OnLoad: func(context.Context, *pb.ModelRef) error { return nil }},
			)
			awaitServing(t, h.Cluster)
			wait.Elapse(3 * time.Second)
			gates := []string{startAppGate(t, insecure.NewCredentials(), h.Endpoints()...).address}
			for _, m := range h.Members {
				gates = append(gates, m.Config().Gate.Listen)
			}
			check := func(want string) {
				for _, gate := range gates {
					status, header, _ := fetch(t, http.MethodPut, "http://"+gate+"/0", "")
					if got := header.Get("X-HA-Model-Version"); status != http.StatusOK || got != want {
						t.Errorf("%s responds %d with version %q, want %q", gate, status, got, want)
					}
				}
			}
			if model == nil {
				check("")
				return
			}
			check(model.GetName() + ":" + model.GetVersion())

			registry := pb.NewModelServiceClient(dial(t, h.Members[0]))
			for _, ref := range []*pb.ModelRef{model, version(2)} {
				succeeds(t)(registry.Register(t.Context(), &pb.RegisterRequest{Model: &pb.ModelVersion{Ref: ref}}))
			}
			succeeds(t)(nil, startRollout(t, h.Client(), version(2), nil))
			h.waitRollout(func(r *pb.Rollout) bool { return r != nil && !rollout.Active(r) })
			check(model.GetName() + ":" + version(2).GetVersion())
		})
	}
}
