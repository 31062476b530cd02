// SPDX-License-Identifier: Apache-2.0

package gate_test

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/gate"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// overload fills the backlogs of gates for a minute. The returned function empties them.
func overload(nodes ...*gatetest.Node) (end func()) {
	each := func(change func(*exchange.Backlog)) {
		for _, node := range nodes {
			for range exchange.MaxBacklog {
				change(&node.Shared.Pacer.Backlog)
			}
		}
	}
	each((*exchange.Backlog).Enter)
	wait.Elapse(time.Minute)
	return func() { each((*exchange.Backlog).Leave) }
}

func expectShed(t *testing.T, entry *gatetest.Node) {
	t.Helper()
	began := time.Now()
	res, text := gatetest.Ask(t, entry, "POST", "/v1/embeddings", forChat, "Authorization", "Bearer all")
	if res.StatusCode != http.StatusTooManyRequests || !strings.Contains(text, "than its CPU can carry") {
		t.Errorf("got %d %s", res.StatusCode, text)
	}
	if res.Header.Get("Retry-After") != "1" || res.Close {
		t.Errorf("the refusal has the headers %v, and closes the connection: %v", res.Header, res.Close)
	}
	if took := time.Since(began); took > time.Second {
		t.Errorf("the refusal took %v", took)
	}
}

func TestShed_TheClientGets429AtOnce(t *testing.T) {
	eachEntry(t, func(string, string, http.ResponseWriter, *http.Request) {}, func(f *fleet) {
		end := overload(f.nodes...)
		expectShed(f.t, f.entry)
		if seen := f.takeSeen(); len(seen) > 0 {
			f.t.Errorf("it has reached %v", seen)
		}

		var counts []string
		for _, node := range f.nodes {
			counts = append(counts, node.Counts("hastate_gate_rejections_total"))
		}
		if got := strings.Join(counts, ""); got != "overload 1" {
			f.t.Errorf("the rejections are %q", got)
		}

		end()
		f.expect(embed, forChat, "200")
	})
}

func TestShed_AServersGateStaysInThePool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := gatetest.NewPool(t, gate.BalanceSpill, nil)
		defer overload(nodes[0])()
		entry := nodes[1]
		expectShed(t, entry)

		pool := entry.Pool()
		if len(pool) != len(nodes) {
			t.Errorf("the pool is %+v", pool)
		}
	})
}
