// SPDX-License-Identifier: Apache-2.0

package vip

import (
	"context"
	"net"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

const (
	// deferTime is how long new connections wait for running requests. With the move itself, it
	// stays below the 5 s connect timeout of the OpenAI and Anthropic SDKs.
	deferTime = 1500 * time.Millisecond
	// maxHold is how long new requests wait for running ones.
	maxHold = time.Minute
	// firstRequestTime is how long a new connection is expected to take until its request.
	firstRequestTime = 500 * time.Millisecond
	// moveTime is how long keepalived gets to remove the address.
	moveTime = 5 * time.Second
	pollTime = 10 * time.Millisecond
)

// phase is a step of Release.
type phase int

const (
	serving phase = iota
	// finishing serves as usual, until the requests from before the stop have ended.
	finishing
	// deferring ignores new connections, and serves those that are open.
	deferring
	// holding accepts connections, and holds their requests.
	holding
	// released ignores new connections, refuses requests, and has keepalived move the address.
	released
)

type stopState struct {
	phase phase
	// early counts the running requests from before the stop.
	early int
	// running counts all requests that end by themselves.
	running int
	// released is closed in that phase.
	released chan struct{}
}

// Admit counts a request on conn until done is called. If the address is about to move, it instead
// waits for that and returns false: the client's retry will reach the next holder. New requests
// never wait for an endless one, such as a WebSocket. a may be nil.
func (a *Address) Admit(ctx context.Context, conn net.Conn, endless bool) (done func(), ok bool) {
	if a == nil || !a.mayBe(endpoint(conn.LocalAddr()).Addr()) {
		return func() {}, true
	}
	a.mu.Lock()
	if a.stop.phase >= holding {
		a.mu.Unlock()
		select {
		case <-a.stop.released:
		case <-ctx.Done():
		}
		return func() {}, false
	}
	defer a.mu.Unlock()
	early := a.stop.phase == serving
	count := func(n int) {
		if early {
			a.stop.early += n
		}
		if !endless {
			a.stop.running += n
		}
	}
	count(1)
	return func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		count(-1)
		a.advance() // before this client can connect again
	}, true
}

// advance starts the next phase if the current one has nothing to wait for. It needs mu.
func (a *Address) advance() {
	fresh := func(c *connection) bool { return time.Since(c.opened) < firstRequestTime }
	switch s := &a.stop; {
	case s.phase == serving, time.Since(a.inherited) < 2*interval:
	case s.phase == finishing && s.early == 0:
		a.enter(deferring)
	case s.running == 0 && (s.phase == holding || s.phase == deferring && len(a.clients(fresh)) == 0):
		a.enter(released)
	}
}

// enter starts a phase, unless it has passed. It needs mu.
func (a *Address) enter(p phase) {
	if p <= a.stop.phase {
		return
	}
	a.stop.phase = p
	if p > finishing && a.held.Load() {
		if err := a.host.deferConnections(p != holding); err != nil {
			a.log.Warn("cannot defer connections to the virtual address; new requests get 503 until it has moved",
				"error", err)
		}
	}
	if p == released {
		close(a.stop.released)
	}
}

// Release gives up the address at a moment when no request is running on it, or else after limit.
// It returns when the address has left this host. The gate must serve until then.
func (a *Address) Release(ctx context.Context, limit time.Duration) {
	ip := a.ip.Load()
	if ip == nil {
		return
	}
	reach := func(p phase) phase {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.enter(p)
		a.advance()
		return a.stop.phase
	}
	if a.host.holds(*ip) {
		a.log.Info("stopping: the virtual address moves when its requests have finished",
			"address", *ip,
			"timeout", limit.Round(time.Second))
		a.held.Store(true)
		hold := min(maxHold, limit/2)
		for i, timeout := range []time.Duration{limit - hold - deferTime, deferTime, hold} {
			p := finishing + phase(i)
			retry.PollFor(ctx, timeout, pollTime, func() bool { return reach(p) > p || !a.held.Load() })
		}
	}
	reach(released)
	if !retry.PollFor(ctx, moveTime, 5*pollTime, func() bool { return !a.host.holds(*ip) }) {
		a.log.Warn("keepalived has not moved the virtual address; see its log", "address", *ip)
	}
}

// Releasing reports whether Release was called. Clients should then not reuse connections. a may be
// nil.
func (a *Address) Releasing() bool { return a != nil && a.ip.Load() != nil && a.phase() > serving }

// Released reports whether keepalived must keep the address off this host.
func (a *Address) Released() bool { return a.phase() == released }

func (a *Address) phase() phase {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.stop.phase
}
