// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestScreen_AClientGetsTheErrorOfABusyServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		nodes := gatetest.NewPool(t, proxy.BalanceSpread, func(_ string, w http.ResponseWriter, r *http.Request) {
			if strings.HasPrefix(r.URL.Path, "/health") {
				<-r.Context().Done()
				return
			}
			calls.Add(1)
			http.Error(w, "bad image", http.StatusInternalServerError)
		}, gatetest.InferenceGroup)

		res, text := gatetest.Ask(t, nodes[0], http.MethodPost, gatetest.ChatPath, "{}")
		gotServersError := res.StatusCode == http.StatusInternalServerError && strings.Contains(text, "bad image")
		if !gotServersError || calls.Load() != 2 {
			t.Errorf("after %d calls: %d %s", calls.Load(), res.StatusCode, text)
		}
	})
}
