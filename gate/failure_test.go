// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/gate/internal/protocol"
)

// Releases up to 0.3.0 send and read only the reason.
func TestPeerFailure_RefusalsWorkAcrossReleases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := newPool(t, BalanceSpill, nil)
		n := nodes[0]
		startAttempt(t, n.gate, localServer)
		for refusal, c := range map[string]struct{ pass, reason string }{
			protocol.RefusedFull: {n.gate.Pass(), "the model server is full"},
			protocol.RefusedPass: {"stale", "node n1 does not know this gate: it was restarted, or the request is not from a cluster member"},
		} {
			res, _ := ask(t, n, "POST", chatPath, "{}", protocol.HeaderPass, c.pass, protocol.HeaderGroup, "default", protocol.HeaderBalance, "limit=1")
			if got := res.Header.Get(protocol.HeaderReason); got != c.reason {
				t.Errorf("an older gate reads %q, want %q", got, c.reason)
			}
			res.Header.Set(protocol.HeaderReason, "reworded")
			for _, h := range []http.Header{res.Header, {protocol.HeaderOutcome: {protocol.OutcomeNotStarted}, protocol.HeaderReason: {c.reason}}} {
				if f := protocol.ReadFailure(h); f.Refusal != refusal || f.Started {
					t.Errorf("%v is read as %+v", h, *f)
				}
			}
		}
	})
}
