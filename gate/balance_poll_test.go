// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/gate/internal/protocol"
)

func TestBalance_AServerGivesItsLoadToAGateThatAsks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newPool(t, BalanceSpread, func(_ string, w http.ResponseWriter, _ *http.Request) { w.Header().Set(protocol.HeaderLoad, "9 9") })[1]
		for asks, want := range map[bool]string{false: "", true: "1 1"} {
			res, _ := ask(t, n, "POST", "/v1/embeddings", "{}", protocol.HeaderPass, n.gate.pass, protocol.HeaderGroup, "default", protocol.HeaderBalance, protocol.Placement{WantsLoad: asks}.Encode("n3"))
			if got := res.Header.Get(protocol.HeaderLoad); res.StatusCode != http.StatusOK || got != want {
				t.Errorf("asked %v: %s with the load %q, want %q", asks, res.Status, got, want)
			}
			until(t, equals("requests", n.gate.requests.Load, 0))
		}
	})
}
