// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"bytes"
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/upstream"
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
func (b *Server) capacity() int {
	retry.Wake(b.capacityWanted)
	limit := cmp.Or(b.Capacity, int(b.reportedCapacity.Load()))
	if b.Capacity > 0 || limit > 0 && servers.Of(b.Kind).Capacity.Fixed {
		return limit
	}
	if s := b.status(); s.Queued > 0 && s.Running > 0 {
		return s.Running
	}
	return limit
}

// watchCapacity asks the server what balancing needs to know, from the first time that a gate
// balances over it until ctx ends.
func (b *Server) watchCapacity(ctx context.Context) {
	select {
	case <-ctx.Done():
		return
	case <-b.capacityWanted:
	}
	var next time.Time
	storeKnown, capacityKnown := false, false
	for pause := time.Duration(0); retry.Sleep(ctx, pause) == nil; pause = 250 * time.Millisecond {
		if !b.Ready() { // it may come back with other settings
			next = time.Time{}
			storeKnown = false
			capacityKnown = false
			b.storesNothing.Store(false)
			continue
		}
		if time.Now().Before(next) {
			continue
		}
		next = time.Now().Add(capacityInterval)
		c := b.channel()
		storeKnown = storeKnown || b.detectStore(ctx, c)
		b.detectOffer(ctx, c)
		if b.Capacity == 0 && !capacityKnown {
			capacityKnown = b.detectCapacity(ctx, c) && servers.Of(b.Kind).Capacity.Once
		}
	}
}

func (b *Server) detectCapacity(ctx context.Context, c upstream.Channel) bool {
	capacity := servers.Of(b.Kind).Capacity
	for _, path := range capacity.Paths {
		status, body, err := c.Do(ctx, upstream.DialTimeout, http.MethodGet, path, nil)
		if err == nil && status == http.StatusOK {
			b.reportedCapacity.Store(capacity.Read(gjson.ParseBytes(body)))
			return true
		}
	}
	return false
}

// detectOffer asks the server for its models. It keeps what it knows if there is no list.
func (b *Server) detectOffer(ctx context.Context, c upstream.Channel) {
	if !servers.Of(b.Kind).OpenAI {
		return
	}
	status, body, err := c.Do(ctx, upstream.DialTimeout, http.MethodGet, "/v1/models", nil)
	if err == nil && status == http.StatusOK {
		b.offer.Store(new(balance.ReadOffer(body)))
	}
}

// storeProbe is a request that vLLM refuses without generating. If its response store is off, the
// error names the variable that turns it on. Otherwise it is about the unknown ID.
const storeProbe = `{"input":"probe","store":true,"background":true,"previous_response_id":"resp_hastate_probe"}`

// detectStore finds out whether the server ignores "store" in Responses requests. It returns false
// if it got no response.
func (b *Server) detectStore(ctx context.Context, c upstream.Channel) bool {
	kind := servers.Of(b.Kind)
	if kind.StoreVariable == "" {
		b.storesNothing.Store(kind.StoresNothing)
		return true
	}
	c.Header.Set("Content-Type", "application/json")
	status, body, err := c.Do(ctx, upstream.DialTimeout, http.MethodPost, "/v1/responses", []byte(storeProbe))
	b.storesNothing.Store(status == http.StatusBadRequest && bytes.Contains(body, []byte(kind.StoreVariable)))
	return err == nil
}

// channel returns a channel to the server for the gate's own requests.
func (b *Server) channel() upstream.Channel {
	c := upstream.Channel{Through: b.g.Transports.HTTP1, Address: b.Address, Header: http.Header{}, Limit: 32 << 20}
	b.authorize(c.Header)
	return c
}

// probeLoad asks the server for its load while its window may be too small, until ctx ends. With
// health checks alone, a burst would wait for seconds beside a server that has room for it.
func (b *Server) probeLoad(ctx context.Context) {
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
		status, body, err := b.channel().Get(ctx, capacity.LoadPath)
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
