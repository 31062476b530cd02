// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// slowRequest ends the body of a request that takes 10 s.
const slowRequest = "\t"

// swappingPool is three servers that swap their models.
type swappingPool struct {
	nodes []*gatetest.Node
	// loaded has each node's models, as a []string.
	loaded sync.Map
	// requests counts the chat requests at all servers.
	requests atomic.Int64
}

func newSwappingPool(t *testing.T, mode proxy.Balance) *swappingPool {
	t.Helper()
	p := new(swappingPool)
	serve := func(_ string, _ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if r.URL.Path == gatetest.ChatPath {
			p.requests.Add(1)
		}
		if strings.HasSuffix(string(body), slowRequest) {
			wait.Elapse(10 * time.Second) // in fake time
		}
	}
	p.nodes = gatetest.NewPool(t, mode, serve, func(c *proxy.Config) {
		c.Warm = true
		c.Instances[0].LoadedModels = func() ([]string, map[string]string) {
			value, _ := p.loaded.Load(c.Node)
			models, _ := value.([]string)
			return models, map[string]string{"terse": "base"}
		}
	})
	return p
}

// load sets what a server has in memory, and waits until the first gate knows it.
func (p *swappingPool) load(t *testing.T, node string, models ...string) {
	t.Helper()
	p.loaded.Store(node, models)
	var want balance.Offer
	want.SetLoaded(models, nil)
	gatetest.UntilReports(t, p.nodes[0], 1, func(s balance.Server) bool {
		return s.Node == node && s.Swaps && s.Loaded == want.Loaded
	})
}

// expect checks which servers get a model's requests. Their prompt is long enough for a home.
func (p *swappingPool) expect(t *testing.T, model string, want ...string) {
	t.Helper()
	used := map[string]bool{}
	for range 64 {
		body := chatWith(model, 1) + strings.Repeat(" ", 4<<10)
		res, _ := gatetest.Ask(t, p.nodes[0], "POST", gatetest.ChatPath, body)
		used[res.Header.Get(protocol.HeaderServer)] = true
	}
	if got := slices.Sorted(maps.Keys(used)); !slices.Equal(got, want) {
		t.Errorf("%s went to %v, want %v", model, got, want)
	}
}

func TestSwap_RequestsFollowTheirModel(t *testing.T) {
	for _, mode := range []proxy.Balance{proxy.BalanceSpread, proxy.BalanceSpill} {
		synctest.Test(t, func(t *testing.T) {
			p := newSwappingPool(t, mode)
			p.load(t, "n1", "a:latest", "b:8b")
			p.load(t, "n2", "c:latest")
			p.load(t, "n3")
			p.expect(t, "a", "n1")
			p.expect(t, "b:8b", "n1")
			p.expect(t, "c:latest", "n2")
			p.expect(t, "b", "n3")

			// No server may be the fixed place of a model that is not loaded.
			p.load(t, "n3", "d:latest")
			p.expect(t, "e", "n2", "n3")

			p.load(t, "n1", "b:8b")
			p.load(t, "n3", "a:latest")
			p.expect(t, "a", "n3")

			p.nodes[2].SetReady(false)
			p.load(t, "n2")
			p.expect(t, "a", "n2")
		})
	}
}

func TestSwap_AVariantFollowsItsWeights(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newSwappingPool(t, proxy.BalanceSpread)
		p.load(t, "n1", "base:latest")
		p.load(t, "n2", "other")
		p.load(t, "n3", "a", "b")
		p.expect(t, "terse", "n1")
		p.expect(t, "e", "n1", "n2") // it does not make its server look fuller
	})
}

func TestSwap_EachModelAnswersForItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		serve := func(_ string, w http.ResponseWriter, r *http.Request) {
			gatetest.Respond(w, r, "application/json", `{"choices":[{"text":"`+r.Header.Get("Text")+`"}]}`)
		}
		nodes := gatetest.NewPool(t, proxy.BalanceSpill, serve, func(c *proxy.Config) {
			c.Instances[0].LoadedModels = func() ([]string, map[string]string) {
				return []string{"base:latest", "other:latest"}, map[string]string{"terse": "base"}
			}
		})
		for _, step := range []struct {
			model, text string
			bad         int
		}{{"terse", "!!!!!!!!", 1}, {"other", "fine", 1}, {"base:latest", "!!!!!!!!", 2}, {"terse", "fine", 0}} {
			gatetest.Ask(t, nodes[0], "POST", gatetest.ChatPath, chatWith(step.model, 1), "Text", step.text)
			if work := nodes[0].Gate.Work("default"); work.BadAnswers != step.bad || work.BadModel != "base" {
				t.Errorf("after %+v: %d bad answers of %q", step, work.BadAnswers, work.BadModel)
			}
		}
	})
}

func TestSwap_AServerThatLoadsIsNotEmpty(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newSwappingPool(t, proxy.BalanceSpread)
		p.load(t, "n1", "a", "b")
		p.load(t, "n2", "c")
		p.load(t, "n3")

		var client sync.WaitGroup
		client.Go(func() { gatetest.Ask(t, p.nodes[0], "POST", gatetest.ChatPath, chatWith("d", 1)+slowRequest) })
		gatetest.UntilReports(t, p.nodes[0], 1, func(s balance.Server) bool { return s.HasLoaded("d") })
		if !p.nodes[2].Gate.Work("default").AwaitsLoad || p.nodes[1].Gate.Work("default").AwaitsLoad {
			t.Error("the health checks do not learn which server loads")
		}
		p.expect(t, "d", "n3")
		p.expect(t, "e", "n2")

		// The load has failed.
		client.Wait()
		p.load(t, "n3")
		p.expect(t, "e", "n3")
	})
}

func TestSwap_ADisplacedModelMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newSwappingPool(t, proxy.BalanceSpread)
		p.load(t, "n1", "a:latest", "b:latest")
		p.load(t, "n2", "c", "d")
		p.load(t, "n3")
		var clients sync.WaitGroup
		defer clients.Wait()
		for _, model := range []string{"a", "b"} {
			clients.Go(func() {
				gatetest.Ask(t, p.nodes[0], "POST", gatetest.ChatPath, chatWith(model, 1)+slowRequest)
			})
			wait.Elapse(time.Millisecond) // in fake time
		}
		gatetest.Until(t, gatetest.Equals("requests", p.requests.Load, 2))

		// The request for b waits while a is loaded and runs.
		for _, loaded := range [][]string{nil, {"a:latest"}} {
			p.loaded.Store("n1", loaded)
			wait.Elapse(2 * time.Second)
			gatetest.UntilReports(t, p.nodes[0], 1, func(s balance.Server) bool { return s.Loaded == "b\n" })
			p.expect(t, "a", "n3")
		}
	})
}

func TestSwap_NoServerIsWarmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newSwappingPool(t, proxy.BalanceSpread)
		for _, node := range []string{"n1", "n2", "n3"} {
			p.load(t, node)
		}
		body := `{"model":"a","messages":[{"role":"user","content":"` + strings.Repeat("ka ", 2000) + `"}]}`
		gatetest.Ask(t, p.nodes[0], "POST", gatetest.ChatPath, body)
		wait.Elapse(10 * time.Second) // in fake time
		if n := p.requests.Load(); n != 1 {
			t.Errorf("the servers got %d requests, want 1", n)
		}
	})
}
