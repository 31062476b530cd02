// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/servers"
)

const (
	// capacityInterval is how often a server is asked for its capacity, which a restart may change.
	capacityInterval = 30 * time.Second
	// probePause gives a server the time to schedule the requests that it has just been sent.
	probePause = 40 * time.Millisecond
)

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
	storeKnown, capacityKnown := false, false
	for pause := time.Duration(0); retry.Sleep(ctx, pause) == nil; pause = reportInterval {
		if !b.Ready() { // it may come back with other settings
			next, storeKnown, capacityKnown = time.Time{}, false, false
			b.storesNothing.Store(false)
			continue
		} else if time.Now().Before(next) {
			continue
		}
		next = time.Now().Add(capacityInterval)
		c := b.channel(g.instances.http1)
		storeKnown = storeKnown || b.detectStore(ctx, c)
		b.detectOffer(ctx, c)
		if b.Capacity == 0 && !capacityKnown {
			capacityKnown = b.detectCapacity(ctx, c) && servers.Of(b.Kind).Capacity.Once
		}
	}
}

func (b *localServer) detectCapacity(ctx context.Context, c sideChannel) bool {
	capacity := servers.Of(b.Kind).Capacity
	for _, path := range capacity.Paths {
		if status, body, err := c.do(ctx, dialTimeout, http.MethodGet, path, nil); err == nil && status == http.StatusOK {
			b.reportedCapacity.Store(capacity.Read(gjson.ParseBytes(body)))
			return true
		}
	}
	return false
}

// channel returns the way to the server for the gate's own requests.
func (b *localServer) channel(through http.RoundTripper) sideChannel {
	c := sideChannel{through: through, address: b.Address, header: http.Header{}, limit: DefaultLimits.KeptBody}
	b.authorize(c.header)
	return c
}

// probeLoad asks the server for its load while its window may be too small, until ctx ends. With health
// checks alone, a burst would wait for seconds beside a server that has room for it.
func (b *localServer) probeLoad(ctx context.Context, through http.RoundTripper) {
	capacity := servers.Of(b.Kind).Capacity
	for {
		select {
		case <-ctx.Done():
			return
		case <-b.slots.probeWanted:
		}
		if retry.Sleep(ctx, probePause) != nil {
			return
		}
		status, body, err := b.channel(through).get(ctx, capacity.LoadPath)
		if err != nil || status >= http.StatusInternalServerError {
			continue // health checks deal with it
		}
		running, queued := capacity.ReadLoad(body)
		b.slots.mu.Lock()
		if running < 0 || queued < 0 { // its metrics are off, so nothing would justify a limit
			b.slots.window = balance.Window{}
		} else {
			b.slots.window.Probe(time.Now(), running, queued)
		}
		b.slots.mu.Unlock()
	}
}
