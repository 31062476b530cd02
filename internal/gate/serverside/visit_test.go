// SPDX-License-Identifier: Apache-2.0

package serverside_test

import (
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestPeerFailure_NamesItsRefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := gatetest.NewPool(t, proxy.BalanceSpill, nil)
		n := nodes[0]
		n.StartAttempt(t, gatetest.LocalServer)
		for refusal, pass := range map[string]string{protocol.RefusedFull: n.Gate.Pass(), protocol.RefusedPass: "stale"} {
			res, _ := gatetest.Ask(
				t, n, "POST", gatetest.ChatPath, "{}", protocol.HeaderPass, pass, protocol.HeaderGroup, "default",
				protocol.HeaderBalance, "limit=1",
			)
			if got := protocol.ReadFailure(res.Header); got.Refusal != refusal || got.Started {
				t.Errorf("%v is read as %+v", res.Header, *got)
			}
		}
	})
}

// The gate that a client has asked decides about another attempt, not the one beside the primary.
func TestForward_PeerDecides(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			if calls.Add(1) == 2 {
				panic(http.ErrAbortHandler)
			}
		}))
		w.Serve(n, 7)
		v := gatetest.VisitAgain(t, n)
		v.Send("GET / HTTP/1.1\r\nHost: h\r\nX-Ha-Group: default\r\nX-Ha-Epoch: 7\r\nX-Ha-Pass: " + n.Gate.Pass() +
			"\r\n\r\n")
		res := v.Receives("GET", "")
		if res.Header.Get(protocol.HeaderOutcome) != protocol.OutcomeUnknown || calls.Load() != 2 {
			t.Errorf("%s, outcome %q, after %d requests",
				res.Status, res.Header.Get(protocol.HeaderOutcome), calls.Load()-1)
		}
	})
}
