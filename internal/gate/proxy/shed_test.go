// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// overload fills the backlogs of gates with requests of the key "all", and without a key. The returned function empties them.
func overload(nodes ...*gatetest.Node) (end func()) {
	each := func(change func(*exchange.Backlog, string)) {
		for _, node := range nodes {
			for range exchange.MaxBacklog + exchange.MaxBurst {
				change(&node.Shared.Pacer.Backlog, "a")
				change(&node.Shared.Pacer.Backlog, "")
			}
		}
	}
	each((*exchange.Backlog).Enter)
	return func() { each((*exchange.Backlog).Leave) }
}

func expectShed(t *testing.T, entry *gatetest.Node) {
	t.Helper()
	began := time.Now()
	res, text := gatetest.Ask(t, entry, "POST", "/v1/embeddings", forChat, "Authorization", "Bearer all")
	if res.StatusCode != http.StatusTooManyRequests || !strings.Contains(text, "than its CPU can carry") {
		t.Errorf("got %d %s", res.StatusCode, text)
	}
	if res.Header.Get("Retry-After") == "" || res.Close {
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

		f.expect("GET /health", "", "200")

		end()
		f.expect(embed, forChat, "200")
	})
}

func TestShed_EachAPIGetsItsOwnFormat(t *testing.T) {
	eachEntry(t, func(string, string, http.ResponseWriter, *http.Request) {}, func(f *fleet) {
		defer overload(f.nodes...)()
		for _, path := range []string{"/v1/embeddings", "/v1/messages", "/v1/embeddings"} {
			_, text := gatetest.Ask(f.t, f.entry, "POST", path, forChat, "Authorization", "Bearer all")
			if hasCode := strings.Contains(text, `"code":"gate_overloaded"`); hasCode != (path == "/v1/embeddings") {
				f.t.Errorf("%s got %s", path, text)
			}
		}
	})
}

func TestShed_SparesOtherKeysAndSpreadsTheRetries(t *testing.T) {
	eachEntry(t, func(string, string, http.ResponseWriter, *http.Request) {}, func(f *fleet) {
		defer overload(f.nodes...)()
		f.expect(embed, forChat, "200", "Authorization", "Bearer chat")

		waits := map[string]bool{}
		for range 30 {
			res, _ := gatetest.Ask(f.t, f.entry, "POST", "/v1/embeddings", forChat, "Authorization", "Bearer all")
			waits[res.Header.Get("Retry-After")] = true
		}
		if len(waits) < 2 || waits[""] {
			f.t.Errorf("the refused clients return after %v", waits)
		}
	})
}

func TestShed_AGRPCClientGetsAStatus(t *testing.T) {
	const resourceExhausted = "8"
	message := framed(0, messageNaming("fraud", ""))
	eachEntry(t, tellFirstMessage, func(f *fleet) {
		end := overload(f.nodes...)
		if got := f.call(oipService+"ModelInfer", message, false); got != resourceExhausted {
			f.t.Errorf("in overload, got %q", got)
		}

		end()
		if got := f.call(oipService+"ModelInfer", message, false); got != "fraud 9" {
			f.t.Errorf("after it, got %q", got)
		}
	})
}

func TestShed_AnotherServerTakesTheRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := gatetest.NewPool(t, proxy.BalanceSpill, nil)
		defer overload(nodes[0])()
		entry := nodes[2]
		if res, text := gatetest.Ask(t, entry, "POST", "/v1/embeddings", forChat); res.StatusCode != http.StatusOK {
			t.Errorf("got %d %s", res.StatusCode, text)
		}
		if got := nodes[0].Counts("hastate_gate_rejections_total"); got != "overload 1" {
			t.Errorf("the rejections are %q", got)
		}
		if pool := entry.Pool(); len(pool) != len(nodes) {
			t.Errorf("the pool is %+v", pool)
		}
	})
}

// Some clients read the response only when they have sent all of the request.
func TestShed_AnUploadCanBeSentToItsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := gatetest.NewPool(t, proxy.BalanceSpill, nil)[0]
		defer overload(node)()
		conn, err := sockets.Dial(t.Context(), new(net.Dialer), node.Address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()

		const parts, part = 5, 1 << 20
		fmt.Fprintf(conn, "POST /v1/embeddings HTTP/1.1\r\nHost: gate\r\nContent-Length: %d\r\n\r\n", parts*part)
		for range parts {
			wait.Elapse(time.Second)
			if _, err := conn.Write(make([]byte, part)); err != nil {
				t.Fatal(err)
			}
		}
		if response, _ := io.ReadAll(conn); !strings.HasPrefix(string(response), "HTTP/1.1 429") {
			t.Errorf("got %q", response)
		}
	})
}
