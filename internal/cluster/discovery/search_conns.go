// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/base/retry"
)

const (
	// connLife is about how long a connection is used. Its name may lead elsewhere by then.
	connLife = time.Minute
	// connSilenceLimit is how long it is kept without a response. That is longer than a call's
	// timeout, so that a TLS handshake with an overloaded node can finish.
	connSilenceLimit = 5 * time.Second
)

// searchConns keeps the connections of repeated searches open.
type searchConns struct {
	mu sync.Mutex
	// idle is guarded by mu. It is nil unless Enter is running.
	idle map[endpoint]*searchConn
}

type searchConn struct {
	*grpc.ClientConn
	expires time.Time
	// silentSince is when its calls began to time out. It is zero if the last one did not.
	silentSince time.Time
}

// call runs one RPC over a connection to an endpoint. It reuses a kept connection if there is one.
func (d *Discovery) call(target endpoint, rpc func(*grpc.ClientConn) error) error {
	cached := d.conns.take(target)
	began := time.Now()
	if cached == nil {
		conn, err := d.dialEndpoint(target)
		if err != nil {
			return err
		}
		life := retry.Backoff{First: connLife, Max: connLife, Jitter: true}
		cached = &searchConn{ClientConn: conn, expires: began.Add(life.Next())}
	}

	err := rpc(cached.ClientConn)
	// Track since when the calls on this connection have been timing out.
	timedOut := status.Code(err) == codes.DeadlineExceeded
	if !timedOut {
		cached.silentSince = time.Time{}
	} else if cached.silentSince.IsZero() {
		cached.silentSince = began
	}

	// Keep the connection if it works, or may still be completing its handshake.
	works := err == nil || isNotLeader(err)
	mayStillWork := timedOut && time.Since(cached.silentSince) < connSilenceLimit
	kept := false
	if (works || mayStillWork) && !time.Now().After(cached.expires) {
		kept = d.conns.put(target, cached)
	}
	if !kept {
		_ = cached.Close() // it was open
	}
	return err
}

// take removes and returns the idle connection to an endpoint, or nil.
func (s *searchConns) take(target endpoint) *searchConn {
	s.mu.Lock()
	defer s.mu.Unlock()
	cached := s.idle[target]
	delete(s.idle, target)
	return cached
}

// put keeps a connection for the next call, and reports whether it could.
func (s *searchConns) put(target endpoint, cached *searchConn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.idle == nil || s.idle[target] != nil || len(s.idle) >= maxSurveyAddresses {
		return false
	}
	s.idle[target] = cached
	return true
}

// startKeeping closes all idle connections, and keeps later ones.
func (s *searchConns) startKeeping() { s.replace(map[endpoint]*searchConn{}) }

// stopKeeping closes all idle connections, and keeps no more.
func (s *searchConns) stopKeeping() { s.replace(nil) }

func (s *searchConns) replace(idle map[endpoint]*searchConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, cached := range s.idle {
		_ = cached.Close() // it was open
	}
	s.idle = idle
}
