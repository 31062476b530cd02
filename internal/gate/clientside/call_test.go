// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/clientside/pool"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/peers"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/gate/traffic"
	"github.com/hastate/hastate/internal/gate/upstream"
	"github.com/hastate/hastate/internal/gate/warm"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// cluster has one primary, a standby, and the gates that are listed.
type cluster struct {
	primary routing.Primary
	peers   map[string]routing.Peer
}

func (c *cluster) Primary(string) routing.Primary { return c.primary }
func (c *cluster) Standbys(string) []string       { return []string{"standby"} }
func (c *cluster) Changed() <-chan struct{}       { return nil }
func (c *cluster) Peer(node string) (routing.Peer, bool) {
	p, ok := c.peers[node]
	return p, ok
}

func configOf(c *cluster) *exchange.Config {
	cfg := &exchange.Config{
		Node:    "entry",
		Traffic: new(traffic.Meter),
		Cluster: &routing.View{Live: routing.Live{Cluster: c}},
		Limits:  exchange.Limits{Held: 1, HoldTime: time.Minute},
	}
	cfg.Peers = upstream.NewPeers(cfg.Node, c)
	return cfg
}

// newCall returns a request at a gate without servers.
func newCall(t *testing.T, c *cluster, instances ...serverside.Instance) *call {
	t.Helper()
	cfg := configOf(c)
	serverSide := serverside.New(cfg, instances, warm.Limits{}, nil)
	request := &call{
		Exchange: &exchange.Exchange{Config: cfg, Role: exchange.Client},
		gate:     New(cfg, serverSide, nil),
	}
	request.Owner = request
	t.Cleanup(func() {
		request.End()
		request.gate.Close()
		serverSide.Close()
	})
	return request
}

func TestCheck_AbandonsAReplacedPrimary(t *testing.T) {
	for _, silent := range []bool{true, false} {
		c := &cluster{primary: routing.Primary{Node: "n1", Epoch: 7, Exists: true, Silent: silent}}
		request := newCall(t, c)
		now := time.Now()
		_, _ = request.beginAttempt(t.Context(), target{node: "n1", epoch: 7}, http.MethodGet)
		request.attempt.BeginWait(sockets.Past)
		request.gate.Check(now)
		c.primary = routing.Primary{Epoch: 7, Exists: true} // it has released its lease, or that has expired
		request.gate.Check(now)
		c.primary = routing.Primary{Node: "n2", Epoch: 8, Exists: true}
		request.gate.Check(now)
		if cut := request.Cause() != nil; cut != silent {
			t.Errorf("silent %v: it is cut at once: %v", silent, cut)
		}
		request.gate.Check(now.Add(handoverTime))
		if request.Cause() == nil {
			t.Errorf("silent %v: it is never cut", silent)
		}
	}
}

func TestFallback_TheURLIsNotUsedForASwitchover(t *testing.T) {
	request := newCall(t, &cluster{primary: routing.Primary{Exists: true}})
	request.Fallback = &exchange.Fallback{Targets: []string{"http://127.0.0.1:1"}}
	request.allowFallback(httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/v1/completions", nil))
	if got, failure := request.gate.choose(request); failure == nil {
		t.Errorf("while a standby takes over: %+v", got)
	}
	request.budget.Hold(urlDelay)
	if got, _ := request.gate.choose(request); got.fallback != exchange.FallbackURL {
		t.Errorf("after the delay: %+v", got)
	}
}

// A request avoids a server that has just lost it. That pause must not send it to a primary
// whose engine hangs.
func TestChoose_WaitsForAWorkingServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		request := newCall(t, &cluster{primary: routing.Primary{Node: "hung", Epoch: 7, Exists: true}})
		gates := peers.New(peers.Transport{Report: func(_ context.Context, node, _ string) (balance.Report, error) {
			return balance.Report{Accepting: true, Weight: 1, Stalled: node == "hung"}, nil
		}})
		defer gates.Close()
		p := pool.New(request.Config, "", nil, gates)
		request.gate.pools[""] = p
		request.out = httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", nil)
		request.balancing = p.NewRequest(request.Exchange, request.out, request)
		request.alternatives = &alternatives{}
		p.PollAll()
		synctest.Wait()
		request.alternatives.avoid(request.member("standby"))
		if got, failure := request.gate.choose(request); failure == nil {
			t.Errorf("during the pause: %+v", got)
		}
		wait.Elapse(Cooldown)
		if got, failure := request.gate.choose(request); failure != nil || got != request.member("standby") {
			t.Errorf("after the pause: %+v, %v", got, failure)
		}
	})
}
