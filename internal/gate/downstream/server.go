// SPDX-License-Identifier: Apache-2.0

// Package downstream accepts and limits the connections of a gate's clients, and ends them without
// losing requests.
package downstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/vip"
)

const (
	// LastCall is how long idle connections stay open in a shutdown. A busy client may be sending
	// its next request at any moment, so it first gets a response with "Connection: close".
	LastCall = 250 * time.Millisecond
	// window is how much of an HTTP/2 request may arrive before it is read.
	window = 1 << 20
)

// Server is a gate's HTTP server. Set the exported fields before Run.
type Server struct {
	HTTP *http.Server
	Log  *slog.Logger
	// Requests returns the number of requests in progress. net/http does not wait for hijacked
	// connections, such as WebSockets.
	Requests func() int64
	// Address may be nil. Connections is their limit, or 0 for a part of the open files limit.
	Address     *vip.Address
	Connections int
	// Refusal has headers for the response to a request that meets the end of its idle connection.
	Refusal http.Header

	// Stopping is set by Shutdown.
	Stopping atomic.Bool
	// Full is set while no more connections are accepted.
	Full     atomic.Bool
	listener atomic.Pointer[listener]
}

// NewHTTP returns a server without read and write timeouts, because streams may last.
func NewHTTP(handler http.Handler, idle time.Duration, log *slog.Logger) *http.Server {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetHTTP2(true)
	protocols.SetUnencryptedHTTP2(true)
	h2 := &http.HTTP2Config{
		MaxConcurrentStreams: 1000, SendPingTimeout: idle / 2, PingTimeout: 15 * time.Second,
		// Another gate has all its gRPC calls on one connection. Those that are not read must leave
		// room for others.
		MaxReceiveBufferPerStream: window, MaxReceiveBufferPerConnection: 16 * window,
	}
	return &http.Server{
		Handler:     unlessRefused(handler),
		Protocols:   protocols,
		IdleTimeout: idle,
		HTTP2:       h2,
		ErrorLog:    slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		ConnState:   stateChanged,
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			conn := accepted(c)
			if conn != nil {
				conn.stream = c
			}
			return context.WithValue(ctx, connKey{}, conn)
		},
	}
}

// Run serves until ctx ends, and then closes all connections.
func (s *Server) Run(ctx context.Context, l net.Listener) error {
	var checks sync.WaitGroup
	defer checks.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	clients := newListener(l, cmp.Or(s.Connections, maxConnections()))
	clients.address = s.Address
	s.listener.Store(clients)
	checks.Go(func() {
		warning := rate.Sometimes{Interval: time.Minute}
		clock.EveryAligned(ctx, 250*time.Millisecond, func() {
			s.Full.Store(clients.full())
			if clients.crowded() {
				clients.dismissIdle(s.Refusal)
				warning.Do(func() {
					s.Log.Warn("the gate is near its connection limit; closing idle connections",
						"limit", cap(clients.slots))
				})
			}
		})
		_ = s.HTTP.Close()
	})
	s.HTTP.BaseContext = func(net.Listener) context.Context { return ctx } // for hijacked connections too
	serve := s.HTTP.Serve
	if s.HTTP.TLSConfig != nil {
		serve = func(l net.Listener) error { return s.HTTP.ServeTLS(l, "", "") }
	}
	if err := serve(clients); !errors.Is(err, http.ErrServerClosed) && !s.Stopping.Load() {
		return fmt.Errorf("serve the gate: %w", err)
	}
	<-ctx.Done() // Shutdown lets running requests finish
	return nil
}

// Shutdown accepts no more connections, and waits until all requests have ended or ctx ends. In a
// reload, the last call counts from the end of the last request: an earlier response has promised
// that its connection stays open.
func (s *Server) Shutdown(ctx context.Context, lastCall time.Duration, reload bool) error {
	s.Stopping.Store(true)
	clients := s.listener.Load()
	since := time.Now()
	if clients != nil {
		if err := clients.Close(); err != nil {
			s.Log.Warn("failed to close the gate's listener", "error", err)
		}
		_ = retry.Poll(ctx, 5*time.Millisecond, func() bool {
			if reload && s.Requests() > 0 {
				since = time.Now()
			}
			return len(clients.slots) == 0 || time.Since(since) >= lastCall
		})
	}
	err := errors.Join(s.HTTP.Shutdown(ctx), retry.Poll(ctx, time.Millisecond, func() bool {
		return s.Requests() <= 0
	}))
	if err != nil {
		return fmt.Errorf("wait for the gate's requests to finish: %w", err)
	}
	return nil
}
