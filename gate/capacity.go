// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/base/retry"
)

// capacityInterval is how often a server is asked for its capacity, which a restart may change.
const capacityInterval = 30 * time.Second

// capacitySources say where a server reports how many requests it runs at once, by Instance.Kind.
var capacitySources = map[string]struct{ path, field string }{
	"llamacpp": {"/props", "total_slots"},
	"sglang":   {"/get_server_info", "max_running_requests"},
	"tgi":      {"/info", "max_concurrent_requests"},
}

// capacity is how many requests the server runs at once, or 0 if that is unknown. A server that
// reports none, such as vLLM, is at its capacity while it has a queue.
func (b *beside) capacity() int {
	retry.Wake(b.capacityWanted)
	if n := cmp.Or(b.Capacity, int(b.reportedCapacity.Load())); n > 0 {
		return n
	} else if s := b.status(); s.Queued > 0 {
		return s.Running
	}
	return 0
}

// watchCapacity asks the server for its capacity while some gate balances over it, until ctx ends.
func (g *Gate) watchCapacity(ctx context.Context, b *beside) {
	source, ok := capacitySources[b.Kind]
	if !ok || b.Capacity > 0 {
		return
	}
	for pause := time.Duration(0); retry.Sleep(ctx, pause) == nil; {
		select {
		case <-ctx.Done():
			return
		case <-b.capacityWanted:
		}
		if pause = reportInterval; !b.Ready() {
			continue
		}
		c := sideChannel{through: g.instances.http1, address: b.Address, header: http.Header{}, limit: DefaultLimits.KeptBody}
		b.authorize(c.header)
		status, body, err := c.do(ctx, dialTimeout, http.MethodGet, source.path, nil)
		if pause = capacityInterval; err == nil && status == http.StatusOK {
			b.reportedCapacity.Store(gjson.GetBytes(body, source.field).Int())
		}
	}
}
