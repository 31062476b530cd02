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

// Releases up to 0.3.0 send and read only the reason.
func TestPeerFailure_RefusalsWorkAcrossReleases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := gatetest.NewPool(t, proxy.BalanceSpill, nil)
		n := nodes[0]
		n.StartAttempt(t, gatetest.LocalServer)
		for refusal, c := range map[string]struct{ pass, reason string }{
			protocol.RefusedFull: {n.Gate.Pass(), "the model server is full"},
			protocol.RefusedPass: {
				"stale",
				"node n1 does not know this gate: it was restarted, or the request is not from a cluster member",
			},
		} {
			res, _ := gatetest.Ask(
				t, n, "POST", gatetest.ChatPath, "{}", protocol.HeaderPass, c.pass, protocol.HeaderGroup, "default",
				protocol.HeaderBalance, "limit=1",
			)
			if got := res.Header.Get(protocol.HeaderReason); got != c.reason {
				t.Errorf("an older gate reads %q, want %q", got, c.reason)
			}
			res.Header.Set(protocol.HeaderReason, "reworded")
			for _, h := range []http.Header{
				res.Header,
				{protocol.HeaderOutcome: {protocol.OutcomeNotStarted}, protocol.HeaderReason: {c.reason}},
			} {
				if f := protocol.ReadFailure(h); f.Refusal != refusal || f.Started {
					t.Errorf("%v is read as %+v", h, *f)
				}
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
