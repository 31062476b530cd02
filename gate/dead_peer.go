// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"sync"
	"time"

	"golang.org/x/sys/unix"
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

// silent is for how long the other end has confirmed nothing of what was sent, 0 if all is confirmed, or it has no room: it is asked
// more and more rarely then whether it has. Keepalive sees to it that one that had nothing to confirm is not taken for a lost one.
func (w *observed) silent() (silent time.Duration, open bool) {
	err := w.raw.Control(func(fd uintptr) {
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		if err == nil && info.Unacked > 0 && info.Snd_wnd > 0 {
			silent = time.Duration(info.Last_ack_recv) * time.Millisecond
		}
	})
	return silent, err == nil
}
