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

// capacityPaths say where a server reports its capacity, by Instance.Kind. The first path that exists counts.
var capacityPaths = map[string][]string{"llamacpp": {"/props"}, "sglang": {"/server_info", "/get_server_info"}, "tgi": {"/info"}}

// capacityIn reads the response from one of capacityPaths.
func capacityIn(info gjson.Result) int64 {
	limit := info.Get("max_running_requests").Int()
	if limit == 0 { // SGLang then derives a limit in the thousands, which says nothing about its capacity
		return cmp.Or(info.Get("total_slots").Int(), info.Get("max_concurrent_requests").Int())
	}
	var sum int64 // over the data-parallel workers
	for _, worker := range info.Get("internal_states.#.effective_max_running_requests_per_dp").Array() {
		sum += worker.Int()
	}
	return cmp.Or(sum, limit)
}

// capacity is how many requests the server runs at once, or 0 if that is unknown. Only llama.cpp has
// fixed slots. The others may run out of KV cache below their limit, and are full while they have a queue.
func (b *localServer) capacity() int {
	retry.Wake(b.capacityWanted)
	limit := cmp.Or(b.Capacity, int(b.reportedCapacity.Load()))
	if b.Capacity > 0 || limit > 0 && b.Kind == "llamacpp" {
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
		if b.Capacity == 0 {
			b.detectCapacity(ctx, c)
		}
	}
}

func (b *localServer) detectCapacity(ctx context.Context, c sideChannel) {
	for _, path := range capacityPaths[b.Kind] {
		if status, body, err := c.do(ctx, dialTimeout, http.MethodGet, path, nil); err == nil && status == http.StatusOK {
			b.reportedCapacity.Store(capacityIn(gjson.ParseBytes(body)))
			return
		}
	}
}
