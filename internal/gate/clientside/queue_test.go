// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// fullPool is a pool of six slots whose requests run until the test ends them.
type fullPool struct {
	t     *testing.T
	nodes []*gatetest.Node
	// arrived has the body of each request that reaches a server, and a value sent to finish ends
	// one.
	arrived chan string
	finish  chan struct{}
	running atomic.Int64
	*gatetest.Senders
}

// newFullPool fills the pool through n2 with the key k1.
func newFullPool(t *testing.T, change ...func(*proxy.Config)) *fullPool {
	t.Helper()
	p := &fullPool{t: t, arrived: make(chan string, 100), finish: make(chan struct{}), Senders: gatetest.NewSenders(t)}
	p.nodes = gatetest.NewPool(t, proxy.BalanceSpread, func(_ string, _ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		p.running.Add(1)
		defer p.running.Add(-1)
		p.arrived <- string(body)
		select {
		case <-p.finish:
		case <-r.Context().Done():
		}
	}, append(change, gatetest.WithKeys(t))...)
	t.Cleanup(func() {
		close(p.finish)
		p.Wait()
	})
	for range 6 {
		p.Send(t.Context(), p.nodes[1], "k1", "batch")
		<-p.arrived
	}
	return p
}

func (p *fullPool) awaitQueue(n *gatetest.Node, length int64) {
	p.t.Helper()
	gatetest.Until(p.t, gatetest.Equals("queued", func() int64 { return int64(n.Queued()) }, length))
}

// enqueue adds requests to the queue of n2.
func (p *fullPool) enqueue(count int, key, body string) {
	p.t.Helper()
	n := p.nodes[1]
	for range count {
		before := n.Queued()
		p.Send(p.t.Context(), n, key, body)
		p.awaitQueue(n, int64(before+1))
	}
}

func TestQueue_CountingTokensNeedsNoSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFullPool(t)
		for _, path := range []string{"/tokenize", "/v1/messages/count_tokens", "/v1/responses/input_tokens"} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			req, _ := http.NewRequestWithContext(
				ctx,
				"POST",
				"http://"+p.nodes[1].Address+path,
				strings.NewReader(path),
			)
			req.Header.Set("Authorization", "Bearer k3")
			if res, err := gatetest.H2CClient(t).Do(req); err == nil { // the server never responds
				res.Body.Close()
			}
			cancel()
			if len(p.arrived) == 0 || <-p.arrived != path {
				t.Errorf("%s waits for a slot", path)
			}
		}
	})
}

func TestQueue_TheKeyWithFewerSlotsGoesFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFullPool(t, gatetest.ShortHold)
		p.enqueue(4, "k1", "batch")
		p.enqueue(2, "k3", "other")
		wait.Holds(t, 2*50*time.Millisecond, func() error { // twice the hold time
			if len(p.arrived)+len(p.Responses) > 0 {
				return fmt.Errorf("%d requests reached a full server, and %d were refused",
					len(p.arrived), len(p.Responses))
			}
			return nil
		})
		var order []string
		for range 6 {
			p.finish <- struct{}{}
			order = append(order, <-p.arrived)
			if res := <-p.Responses; res.StatusCode != http.StatusOK {
				t.Error(res.Status)
			}
		}
		got, want := strings.Join(order, " "), "other other batch batch batch batch"
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestQueue_AnUrgentRequestPassesItsKeysBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFullPool(t)
		p.enqueue(3, "k1", `{"priority":10}`)
		p.Send(t.Context(), p.nodes[1], "k1", `{"priority":1}`)
		if got := <-p.arrived; got != `{"priority":1}` {
			t.Errorf("%s reached a full server", got)
		}
	})
}

func TestQueue_UrgentRequestsPassAnotherKeysBatchUpToTheirShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFullPool(t)
		p.enqueue(2, "k1", "batch")
		for range 5 {
			p.Send(t.Context(), p.nodes[1], "k3", `{"priority":-1}`)
		}
		wait.Elapse(time.Second)
		if got := len(p.arrived); got != 3 {
			t.Errorf("%d reached the servers, want half of the six slots", got)
		}
	})
}

func TestQueue_ABatchAtOneGateLeavesRoomForAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFullPool(t)
		p.enqueue(4, "k1", "batch")
		p.Send(t.Context(), p.nodes[2], "k3", "other")
		if got := <-p.arrived; got != "other" {
			t.Errorf("%q reached a full server", got)
		}
	})
}

func TestQueue_OverflowHitsTheKeyWithTheMostRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFullPool(t, func(c *proxy.Config) { c.Limits.Held = 2 })
		p.enqueue(2, "k1", "batch")
		for _, key := range []string{"k1", "k3"} {
			p.Send(t.Context(), p.nodes[1], key, key)
			res := <-p.Responses
			if res.StatusCode != http.StatusTooManyRequests || res.Header.Get("Retry-After") == "" {
				t.Errorf("after a request of %s: %s with %v", key, res.Status, res.Header)
			}
			if refused := res.Request.Header.Get("X-Api-Key"); refused != "k1" {
				t.Errorf("after a request of %s, one of %s was refused", key, refused)
			}
		}
	})
}

func TestQueue_ForgetsAClientThatLeaves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFullPool(t)
		ctx, leave := context.WithCancel(t.Context())
		p.Send(ctx, p.nodes[1], "k3", "gone")
		p.awaitQueue(p.nodes[1], 1)
		leave()
		p.awaitQueue(p.nodes[1], 0)
	})
}

func TestCordon_RequestsFinishInPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFullPool(t)
		expired, cancel := context.WithCancel(t.Context())
		cancel()
		g := p.nodes[0].Gate
		restore := g.Cordon(expired, "default")
		if r := p.nodes[0].Server().Report(); r.Accepting || r.Draining || r.Running != 2 {
			t.Errorf("a cordoned server reports %+v", r)
		}
		served := map[string]int{}
		for range 6 {
			p.finish <- struct{}{}
			served[(<-p.Responses).Header.Get(protocol.HeaderServer)]++
		}
		if served["n1"] != 2 {
			t.Errorf("responses by server: %v", served)
		}
		restore()
		if !p.nodes[0].Server().Report().Accepting {
			t.Error("the server stays cordoned")
		}
	})
}

func TestQueue_RetriesGoFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFullPool(t)
		p.enqueue(2, "k3", "other")
		expired, cancel := context.WithCancel(t.Context())
		cancel()
		p.nodes[0].Gate.Withdraw(expired, "default")
		p.awaitQueue(p.nodes[1], 4)
		gatetest.Until(t, gatetest.Equals("running", p.running.Load, 4))
		p.finish <- struct{}{}
		if got := <-p.arrived; got != "batch" {
			t.Errorf("%q went first", got)
		}
	})
}

func TestQueue_RequestsLeaveAPoolWithoutServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFullPool(t, gatetest.ShortHold)
		p.enqueue(1, "k3", "other")
		for _, n := range p.nodes {
			go n.Gate.Withdraw(t.Context(), "default") // it waits for the running requests
		}
		if got := <-p.arrived; got != "other" { // at the primary, under its lease
			t.Errorf("got %q", got)
		}
	})
}
