// SPDX-License-Identifier: Apache-2.0

package front

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// offerTick is how often Offer starts the requests that are due.
	offerTick = 2 * time.Millisecond
	// offerConnections is how many connections it opens at most.
	offerConnections = 16000
	// offerDials is how many it opens at a time. With more, its own handshakes would overload it.
	offerDials = 128
	// offerTimeout is how long each request may take.
	offerTimeout = 30 * time.Second
)

// refusals are the statuses of a request that has not run. The first ends an idle connection.
var refusals = []int{http.StatusRequestTimeout, http.StatusTooManyRequests, http.StatusServiceUnavailable}

// Offered is what became of the requests of Offer.
type Offered struct {
	// Served has the durations of those with status 200, and Refused of those with 408, 429 or 503.
	// They have only the requests that ended in the measured time.
	Served, Refused []time.Duration
	// Failed counts all other results, by their error.
	Failed map[string]int
	// Unsent counts the requests that found all connections busy, and could not open one.
	Unsent int
}

// Offer sends requests at a rate, whether or not earlier ones have ended. It measures from one time to
// another, and then stops.
func (f *Front) Offer(ctx context.Context, request Request, perSecond float64, from, to time.Time) Offered {
	clients := &offering{front: f, request: request, from: from, to: to}
	clients.result.Failed = map[string]int{}

	var running sync.WaitGroup
	tick := time.NewTicker(offerTick)
	defer tick.Stop()
	for began, sent := time.Now(), 0; time.Now().Before(to) && ctx.Err() == nil; <-tick.C {
		for due := int(time.Since(began).Seconds() * perSecond); sent < due; sent++ {
			if conn, ok := clients.take(); ok {
				running.Go(func() { clients.ask(ctx, conn) })
			}
		}
	}
	running.Wait()

	for _, conn := range clients.idle {
		_ = conn.Close() // all of its requests have ended
	}
	return clients.result
}

type offering struct {
	front   *Front
	request Request
	// from and to bound the measured time.
	from, to time.Time
	dialing  atomic.Int64

	// mu guards the fields below.
	mu sync.Mutex
	// idle has the latest connection last, as in the pools of HTTP clients.
	idle    []*Conn
	running int
	result  Offered
}

// take returns an idle connection, or nil for a new one. It reports false if there are too many.
func (o *offering) take() (conn *Conn, ok bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.running == offerConnections || (len(o.idle) == 0 && o.dialing.Load() >= offerDials) {
		o.result.Unsent++
		return nil, false
	}
	o.running++
	if last := len(o.idle) - 1; last >= 0 {
		conn, o.idle = o.idle[last], o.idle[:last]
	} else {
		o.dialing.Add(1)
	}
	return conn, true
}

// ask sends one request. conn may be nil.
func (o *offering) ask(ctx context.Context, conn *Conn) {
	began := time.Now()
	var err error
	if conn == nil {
		conn, err = o.dial(ctx)
	}
	if err == nil {
		err = conn.Ask(o.request)
	}

	o.mu.Lock()
	defer o.mu.Unlock()
	o.running--
	if reusable := o.record(time.Since(began), err); reusable {
		o.idle = append(o.idle, conn)
	} else if conn != nil {
		_ = conn.Close() // it has ended already
	}
}

func (o *offering) dial(ctx context.Context) (*Conn, error) {
	defer o.dialing.Add(-1)
	ctx, cancel := context.WithTimeout(ctx, offerTimeout)
	defer cancel()
	const bufferBytes = 1 << 10
	conn, err := o.front.dial(ctx, bufferBytes)
	if err == nil {
		conn.timeout = offerTimeout
	}
	return conn, err
}

// record counts a result, and reports whether the connection can be used again. It needs mu.
func (o *offering) record(took time.Duration, err error) bool {
	measure := func(durations *[]time.Duration) {
		if now := time.Now(); now.After(o.from) && now.Before(o.to) {
			*durations = append(*durations, took)
		}
	}
	refusal, responded := errors.AsType[*statusError](err)
	switch {
	case err == nil || errors.Is(err, errNotKept):
		measure(&o.result.Served)
		return err == nil
	case responded && slices.Contains(refusals, refusal.status):
		measure(&o.result.Refused)
		return !refusal.closes
	}
	for errors.Unwrap(err) != nil { // the cause has no port in it
		err = errors.Unwrap(err)
	}
	o.result.Failed[err.Error()]++
	return false
}
