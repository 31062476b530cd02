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

// A search's connection is used for about connLife, since its name may lead elsewhere by then, and
// for connPatience without a response. That is longer than a call's timeout, so that a TLS
// handshake with an overloaded node can finish.
const connLife, connPatience = time.Minute, 5 * time.Second

// searchConns keeps the connections of repeated searches open.
type searchConns struct {
	mu sync.Mutex
	// idle is nil unless Enter is running.
	idle map[endpoint]*searchConn
}

type searchConn struct {
	*grpc.ClientConn
	// expires is the end of its life, and silentSince is zero if its last call got a response.
	expires, silentSince time.Time
}

// call runs one RPC over a connection to an endpoint.
func (d *Discovery) call(e endpoint, rpc func(*grpc.ClientConn) error) error {
	c := d.conns.take(e)
	began := time.Now()
	if c == nil {
		conn, err := d.dialEndpoint(e)
		if err != nil {
			return err
		}
		life := retry.Backoff{First: connLife, Max: connLife, Jitter: true}
		c = &searchConn{ClientConn: conn, expires: began.Add(life.Next())}
	}
	err := rpc(c.ClientConn)
	timedOut := status.Code(err) == codes.DeadlineExceeded
	if !timedOut {
		c.silentSince = time.Time{}
	} else if c.silentSince.IsZero() {
		c.silentSince = began
	}
	keep := err == nil || isNotLeader(err) || timedOut && time.Since(c.silentSince) < connPatience
	if !keep || time.Now().After(c.expires) || !d.conns.put(e, c) {
		_ = c.Close() // it was open
	}
	return err
}

func (s *searchConns) take(e endpoint) *searchConn {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.idle[e]
	delete(s.idle, e)
	return c
}

func (s *searchConns) put(e endpoint, c *searchConn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.idle == nil || s.idle[e] != nil || len(s.idle) >= maxJoin {
		return false
	}
	s.idle[e] = c
	return true
}

// reset closes all connections, and sets whether later ones are kept.
func (s *searchConns) reset(keep bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.idle {
		_ = c.Close() // it was open
	}
	s.idle = nil
	if keep {
		s.idle = map[endpoint]*searchConn{}
	}
}
