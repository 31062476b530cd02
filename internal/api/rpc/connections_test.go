// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"errors"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
)

// connected returns both ends of a new connection to a listener.
func connected(t *testing.T, l net.Listener) (client net.Conn, server *net.TCPConn) {
	t.Helper()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	conn, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return client, conn.(*net.TCPConn)
}

func listensFor(t *testing.T, most int) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	return &evicting{Listener: l, most: most, log: slog.New(slog.DiscardHandler)}
}

func countOpen(all ...*net.TCPConn) (n int) {
	for _, conn := range all {
		if _, open := silence(conn); open {
			n++
		}
	}
	return n
}

// TestEvicting_TheSilentOnesGo: the oldest connections stay if they are in use, be it only one way,
// as that of a watch is.
func TestEvicting_TheSilentOnesGo(t *testing.T) {
	const most = 2 * evictedShare
	l := listensFor(t, most)
	peer, fromPeer := connected(t, l)
	_, toWatcher := connected(t, l)
	var leaked []*net.TCPConn
	leak := func() {
		_, conn := connected(t, l)
		leaked = append(leaked, conn)
	}
	for range most - 2 {
		leak()
	}
	wait.Until(t, 10*time.Second, func() error {
		if ms, _ := silence(leaked[len(leaked)-1]); ms < 50 { // The kernel counts in ticks.
			return errors.New("the last one is new")
		}
		return nil
	})
	_, errPeer := peer.Write([]byte{1})
	_, errRead := fromPeer.Read(make([]byte, 1))
	_, errWatcher := toWatcher.Write([]byte{1})
	if err := errors.Join(errPeer, errRead, errWatcher); err != nil {
		t.Fatal(err)
	}
	leak()
	used, others := countOpen(fromPeer, toWatcher), countOpen(leaked...)
	if used != 2 || others != most-3 {
		t.Errorf("%d that are in use are open, and %d others", used, others)
	}
	for range 5 * most {
		leak()
		n := countOpen(leaked...) + countOpen(fromPeer, toWatcher)
		if n > most || countOpen(leaked[len(leaked)-1]) != 1 {
			t.Fatalf("%d are open", n)
		}
	}
}

// TestEvicting_ClosedOnesDoNotCount: clients that come and go take nothing from one that stays.
func TestEvicting_ClosedOnesDoNotCount(t *testing.T) {
	l := listensFor(t, evictedShare)
	var stay []*net.TCPConn
	for i := range 5 * evictedShare {
		if _, conn := connected(t, l); i < evictedShare/2 {
			stay = append(stay, conn)
		} else if err := conn.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if n := countOpen(stay...); n != len(stay) {
		t.Errorf("%d of %d are open", n, len(stay))
	}
}
