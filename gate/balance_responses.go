// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"context"
	"net/http"
	"slices"

	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/internal/servers"
)

// storeProbe is a request that vLLM refuses without generating. If its response store is off, the
// error names the variable that turns it on. Otherwise it is about the unknown ID.
const storeProbe = `{"input":"probe","store":true,"background":true,"previous_response_id":"resp_hastate_probe"}`

// detectStore finds out whether the server ignores "store" in Responses requests. It returns false if it got no response.
func (b *localServer) detectStore(ctx context.Context, c sideChannel) bool {
	kind := servers.Of(b.Kind)
	if kind.StoreVariable == "" {
		b.storesNothing.Store(kind.StoresNothing)
		return true
	}
	c.header.Set("Content-Type", "application/json")
	status, body, err := c.do(ctx, dialTimeout, http.MethodPost, "/v1/responses", []byte(storeProbe))
	b.storesNothing.Store(status == http.StatusBadRequest && bytes.Contains(body, []byte(kind.StoreVariable)))
	return err == nil
}

// mayStore reports whether a server of a balanced group might keep a response for a later request.
func (g *Gate) mayStore(group string) bool {
	pool := g.pools[group].servers()
	return len(pool) == 0 || slices.ContainsFunc(pool, func(s balance.Server) bool { return !s.StoresNothing })
}
