// SPDX-License-Identifier: Apache-2.0

package upstream

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// silentConn misses all probes from one time to another.
type silentConn struct {
	net.Conn
	from, to time.Time
	closed   atomic.Bool
	// unacknowledged is for how long its data has been.
	unacknowledged time.Duration
}

func (c *silentConn) Silence() (silence sockets.Silence, open bool) {
	if time.Now().Before(c.to) {
		silence.MissedProbes = int(time.Since(c.from) / probeInterval)
	}
	silence.Unacknowledged = c.unacknowledged
	return silence, !c.closed.Load()
}

func (c *silentConn) Close() error {
	c.closed.Store(true)
	return nil
}

func TestRun_KeepsConnectionsThroughADropout(t *testing.T) {
	const dropout, forever = 30 * time.Second, time.Hour
	for name, c := range map[string]struct {
		silentFor      time.Duration
		pollsFailUntil time.Duration
		pollsPassFrom  time.Duration
		closed         bool
	}{
		"a dropout":                    {dropout + 1500*time.Millisecond, dropout, dropout, false},
		"a dropout with a new address": {forever, dropout, dropout, true},
		"one host is lost":             {forever, forever, 0, true},
		"a route without polls":        {forever, 0, forever, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				conn := &silentConn{from: began, to: began.Add(c.silentFor)}
				p := NewPeers("n1", nil)
				p.sockets.Store(conn, "n2")
				go p.Run(t.Context())

				for time.Since(began) < dropout+5*time.Second {
					if time.Since(began) < c.pollsFailUntil {
						p.NotePoll(context.DeadlineExceeded)
					}
					if time.Since(began) >= c.pollsPassFrom {
						p.NotePoll(nil)
					}
					wait.Elapse(250 * time.Millisecond)
				}
				if conn.closed.Load() != c.closed {
					t.Errorf("closed: %v", !c.closed)
				}
			})
		})
	}
}

func TestHasSilentConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPeers("n1", nil)
		p.sockets.Store(&silentConn{from: time.Now(), to: time.Now().Add(4 * probeInterval)}, "n2")
		p.sockets.Store(&silentConn{unacknowledged: probeInterval}, "n3")
		p.sockets.Store(&silentConn{unacknowledged: 3 * probeInterval}, "n4")
		go p.Run(t.Context())

		wait.Elapse(probeInterval / 2)
		for round, want := range []bool{false, false, true, true, false} {
			if n2, n3 := p.HasSilentConnection("n2"), p.HasSilentConnection("n3"); n2 != want || n3 {
				t.Errorf("after %d rounds, n2 has one: %v, and n3: %v", round, n2, n3)
			}
			wait.Elapse(probeInterval)
		}
		if !p.HasSilentConnection("n4") {
			t.Error("a connection with unacknowledged data is not silent")
		}
	})
}

func TestNoteTimeout_LastsUntilKeepAlivesBegin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPeers("n1", nil)
		go p.Run(t.Context())
		p.NoteTimeout("n2")

		wait.Elapse(pingAfter - probeInterval/2)
		if n2, n3 := p.HasSilentConnection("n2"), p.HasSilentConnection("n3"); !n2 || n3 {
			t.Errorf("n2 has a silent connection: %v, and n3: %v", n2, n3)
		}
		wait.Elapse(probeInterval)
		if p.HasSilentConnection("n2") {
			t.Error("n2 stays silent, although no connection misses a probe")
		}
	})
}
