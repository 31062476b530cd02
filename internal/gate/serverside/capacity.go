// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"bytes"
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/upstream"
)

const (
	// capacityInterval is how often a server is asked for its capacity, which a restart may change.
	capacityInterval = 30 * time.Second
	// readinessInterval is how often watchCapacity checks whether the server is ready.
	readinessInterval = 250 * time.Millisecond
	// probePause gives a server the time to schedule the requests that it has just been sent.
	probePause = 40 * time.Millisecond
	// shortQueue is a length that the first burst may leave at one engine, however small that is.
	shortQueue = 16
)

// declaredCapacity returns the configured capacity, or else the one that the server reports, or 0.
func (s *Server) declaredCapacity() int {
	return cmp.Or(s.Capacity, int(s.reportedCapacity.Load()))
}

// capacity returns how many requests the server runs at once, or 0 if that is unknown. The first
// call starts the polling in watchCapacity.
func (s *Server) capacity() int {
	retry.Wake(s.capacityWanted)

	declared := s.declaredCapacity()
	// A configured capacity is final, and so is that of a server with a fixed number of slots.
	fixed := s.Capacity > 0 || (declared > 0 && kinds.Of(s.Kind).Capacity.Fixed)
	if fixed {
		return declared
	}

	// Any other server may be full below its declared capacity. While it has a queue, what it runs
	// is all that it can run.
	if status := s.status(); status.overflow(status.Queued) > 0 && status.Running > 0 {
		return status.Running
	}
	return declared
}

// overflow returns how many of a server's queued requests show that it is full. A short queue
// beside an idle engine does not. A long one does, because requests evidently do not reach that engine.
func (s InstanceStatus) overflow(queued int) int {
	if s.Suspicion.PartlyIdle && queued <= max(s.Running, shortQueue) {
		return 0
	}
	return queued
}

// watchCapacity asks the server what balancing needs to know, from the first time that a gate
// balances over it until ctx ends.
func (s *Server) watchCapacity(ctx context.Context) {
	select {
	case <-ctx.Done():
		return
	case <-s.capacityWanted:
	}

	var (
		nextPoll      time.Time
		storeKnown    bool
		capacityFinal bool
		requested     requestedModels
	)
	for pause := time.Duration(0); retry.Sleep(ctx, pause) == nil; pause = clock.NextAligned(readinessInterval) {
		// A server that is not ready may come back with other settings.
		if !s.Ready() {
			nextPoll = time.Time{}
			storeKnown = false
			capacityFinal = false
			s.storesNothing.Store(false)
			continue
		}
		if s.LoadedModels != nil {
			s.updateLoaded(&requested)
		}
		if time.Now().Before(nextPoll) {
			continue
		}
		nextPoll = time.Now().Add(capacityInterval)

		channel := s.channel()
		if !storeKnown {
			storeKnown = s.detectStore(ctx, channel)
		}
		s.detectOffer(ctx, channel)
		worthAsking := s.Capacity == 0 || kinds.Of(s.Kind).Priority.ReadOrder != nil
		if worthAsking && !capacityFinal {
			responded := s.detectCapacity(ctx, channel)
			// Most kinds of server are asked again at each poll.
			askOnlyOnce := kinds.Of(s.Kind).Capacity.Once
			capacityFinal = responded && askOnlyOnce
		}
	}
}

// detectCapacity asks the server for its capacity and its order of priorities, and reports whether
// it got a response.
func (s *Server) detectCapacity(ctx context.Context, channel upstream.Channel) bool {
	capacity := kinds.Of(s.Kind).Capacity
	for _, path := range capacity.Paths {
		status, body, err := channel.Do(ctx, upstream.DialTimeout, http.MethodGet, path, nil)
		if err == nil && status == http.StatusOK {
			info := gjson.ParseBytes(body)
			s.reportedCapacity.Store(capacity.Read(info))
			if readOrder := kinds.Of(s.Kind).Priority.ReadOrder; readOrder != nil {
				s.priorityOrder.Store(new(readOrder(info)))
			}
			return true
		}
	}
	return false
}

// detectOffer asks the server for its models. If it gets no list, the previous one stays.
func (s *Server) detectOffer(ctx context.Context, channel upstream.Channel) {
	if !kinds.Of(s.Kind).OpenAI {
		return
	}
	status, body, err := channel.Do(ctx, upstream.DialTimeout, http.MethodGet, "/v1/models", nil)
	if err == nil && status == http.StatusOK {
		offer := balance.ReadOffer(body)
		if old := s.offer.Load(); old != nil {
			offer.Swaps = old.Swaps
			offer.Loaded = old.Loaded
			offer.Variants = old.Variants
		}
		s.offer.Store(&offer)
	}
}

// storeProbe is a request that vLLM refuses without generating. If its response store is off, the
// error names the variable that turns it on. Otherwise it is about the unknown ID.
const storeProbe = `{"input":"probe","store":true,"background":true,"previous_response_id":"resp_hastate_probe"}`

// detectStore finds out whether the server ignores "store" in Responses requests. It returns false
// if it got no response.
func (s *Server) detectStore(ctx context.Context, channel upstream.Channel) bool {
	kind := kinds.Of(s.Kind)
	if kind.StoreVariable == "" { // it does not depend on the server's settings
		s.storesNothing.Store(kind.StoresNothing)
		return true
	}

	channel.Header.Set("Content-Type", "application/json")
	status, body, err := channel.Do(ctx, upstream.DialTimeout, http.MethodPost, "/v1/responses", []byte(storeProbe))
	storeIsOff := status == http.StatusBadRequest && bytes.Contains(body, []byte(kind.StoreVariable))
	s.storesNothing.Store(storeIsOff)
	return err == nil
}

// probeLoad asks the server for its load while its window may be too small, until ctx ends. With
// health checks alone, a burst would wait for seconds beside a server that has room for it.
func (s *Server) probeLoad(ctx context.Context) {
	capacity := kinds.Of(s.Kind).Capacity
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.slots.probeWanted:
		}
		if retry.Sleep(ctx, probePause) != nil {
			return
		}

		status, body, err := s.channel().Get(ctx, capacity.LoadPath)
		if err != nil || status >= http.StatusInternalServerError {
			continue // health checks deal with it
		}
		running, queued := capacity.ReadLoad(body)
		overflow := s.status().overflow(queued)

		s.slots.mu.Lock()
		metricsAreOff := running < 0 || queued < 0
		if metricsAreOff {
			// The window cannot be learned, so remove its limit.
			s.slots.window = balance.Window{}
		} else {
			s.slots.window.Probe(time.Now(), running, overflow)
		}
		s.slots.mu.Unlock()
	}
}
