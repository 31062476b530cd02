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
const connLife, connSilenceLimit = time.Minute, 5 * time.Second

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
func (d *Discovery) call(target endpoint, rpc func(*grpc.ClientConn) error) error {
	search := d.conns.take(target)
	began := time.Now()
	if search == nil {
		conn, err := d.dialEndpoint(target)
		if err != nil {
			return err
		}
		life := retry.Backoff{First: connLife, Max: connLife, Jitter: true}
		search = &searchConn{ClientConn: conn, expires: began.Add(life.Next())}
	}
	err := rpc(search.ClientConn)
	timedOut := status.Code(err) == codes.DeadlineExceeded
	if !timedOut {
		search.silentSince = time.Time{}
	} else if search.silentSince.IsZero() {
		search.silentSince = began
	}
	keep := err == nil || isNotLeader(err) || timedOut && time.Since(search.silentSince) < connSilenceLimit
	if !keep || time.Now().After(search.expires) || !d.conns.put(target, search) {
		_ = search.Close() // it was open
	}
	return err
}

func (s *searchConns) take(target endpoint) *searchConn {
	s.mu.Lock()
	defer s.mu.Unlock()
	search := s.idle[target]
	delete(s.idle, target)
	return search
}

func (s *searchConns) put(target endpoint, search *searchConn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.idle == nil || s.idle[target] != nil || len(s.idle) >= maxSurveyAddresses {
		return false
	}
	s.idle[target] = search
	return true
}

// reset closes all connections, and sets whether later ones are kept.
func (s *searchConns) reset(keep bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, search := range s.idle {
		_ = search.Close() // it was open
	}
	s.idle = nil
	if keep {
		s.idle = map[endpoint]*searchConn{}
	}
}
