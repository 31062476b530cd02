// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/servers"
)

// capacityInterval is how often a server is asked for its capacity, which a restart may change.
const capacityInterval = 30 * time.Second

// capacity is how many requests the server runs at once, or 0 if that is unknown. A server without
// fixed slots is full while it has a queue.
func (b *localServer) capacity() int {
	retry.Wake(b.capacityWanted)
	limit := cmp.Or(b.Capacity, int(b.reportedCapacity.Load()))
	if b.Capacity > 0 || limit > 0 && servers.Of(b.Kind).Capacity.Fixed {
		return limit
	} else if s := b.status(); s.Queued > 0 && s.Running > 0 {
		return s.Running
	}
	return limit
}

// watchCapacity asks the server what balancing needs to know, from the first time that a gate
// balances over it until ctx ends.
func (g *Gate) watchCapacity(ctx context.Context, b *localServer) {
	select {
	case <-ctx.Done():
		return
	case <-b.capacityWanted:
	}
	var next time.Time
	storeKnown := false
	for pause := time.Duration(0); retry.Sleep(ctx, pause) == nil; pause = reportInterval {
		if !b.Ready() { // it may come back with other settings
			next, storeKnown = time.Time{}, false
			b.storesNothing.Store(false)
			continue
		} else if time.Now().Before(next) {
			continue
		}
		next = time.Now().Add(capacityInterval)
		c := sideChannel{through: g.instances.http1, address: b.Address, header: http.Header{}, limit: DefaultLimits.KeptBody}
		b.authorize(c.header)
		storeKnown = storeKnown || b.detectStore(ctx, c)
		b.detectOffer(ctx, c)
		if b.Capacity == 0 {
			b.detectCapacity(ctx, c)
		}
	}
}

func (b *localServer) detectCapacity(ctx context.Context, c sideChannel) {
	capacity := servers.Of(b.Kind).Capacity
	for _, path := range capacity.Paths {
		if status, body, err := c.do(ctx, dialTimeout, http.MethodGet, path, nil); err == nil && status == http.StatusOK {
			b.reportedCapacity.Store(capacity.Read(gjson.ParseBytes(body)))
			return
		}
	}
}
