// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"net/http"
	"testing"
)

// Releases up to 0.3.0 send and read only the reason.
func TestPeerFailure_RefusalsWorkAcrossReleases(t *testing.T) {
	nodes := newPool(t, BalanceSpill, nil)
	n := nodes[0]
	startAttempt(t, n.gate, target{local: n.gate.local["default"], epoch: 7})
	for refusal, c := range map[string]struct{ pass, reason string }{
		refusedFull: {n.gate.Pass(), "the model server is full"},
		refusedPass: {"stale", "node n1 does not know this gate: it was restarted, or the request is not from a cluster member"},
	} {
		res, _ := ask(t, n, "POST", chatPath, "{}", headerPass, c.pass, headerGroup, "default", headerBalance, "limit=1")
		if got := res.Header.Get(headerReason); got != c.reason {
			t.Errorf("an older gate reads %q, want %q", got, c.reason)
		}
		res.Header.Set(headerReason, "reworded")
		for _, h := range []http.Header{res.Header, {headerOutcome: {notStarted}, headerReason: {c.reason}}} {
			if f := peerFailure(h); f.refusal != refusal || f.started {
				t.Errorf("%v is read as %+v", h, *f)
			}
		}
	}
}
