// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"sync"
	"time"
)

// silences finds connections to hosts that are lost, where long requests go. TCP_USER_TIMEOUT would also end those whose receiver
// confirms everything and has had no room for a while.
type silences struct {
	// looked is when. It belongs to Gate.checkConnections.
	looked time.Time

	// mu guards conns. Closed ones may be among them until somebody looks.
	mu    sync.Mutex
	conns map[*observed]struct{}
}

func (s *silences) add(w *observed) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conns == nil {
		s.conns = map[*observed]struct{}{}
	}
	s.conns[w] = struct{}{}
}

// look closes connections whose other end has confirmed nothing for limit although something was sent.
func (s *silences) look(limit time.Duration) {
	var lost []*observed
	s.mu.Lock()
	for w := range s.conns {
		if silent, open := w.silent(); !open {
			delete(s.conns, w)
		} else if silent >= limit {
			lost = append(lost, w)
		}
	}
	s.mu.Unlock()
	for _, w := range lost {
		_ = w.Close() // whoever waits for it gets an error
	}
}
