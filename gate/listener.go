// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/cluster/vip"
)

// warnEvery is the time between two warnings of the same.
const warnEvery = time.Minute

// limited is a listener that has so many connections open at most. Others wait in the kernel until one is closed: nothing that their
// clients have sent is lost.
type limited struct {
	net.Listener
	// slots has a token for each connection, and one for the next.
	slots chan struct{}
	// listening ends at Close.
	listening context.Context
	close     context.CancelFunc
	// warned is when somebody last said that it is crowded. It belongs to Gate.tick.
	warned time.Time
	// address may be nil.
	address *vip.Address

	// mu guards open.
	mu   sync.Mutex
	open map[*admitted]struct{}
}

// admitted is a connection that counts until it is closed.
type admitted struct {
	net.Conn
	leave func()
	// listening is that of the listener. lingerTime is how long Close may linger, in nanoseconds.
	listening  context.Context
	lingerTime atomic.Int64
	// idle: net/http has it, and there is no request.
	idle idleness
}

// idleness is for how long a connection has had no request. Whoever ends it may go on: who works for it, or who closes it.
type idleness struct{ atomic.Int32 }

// The values of an idleness: there is a request, there is none, there was none when somebody looked.
const (
	busy int32 = iota
	free
	stillFree
)

func (i *idleness) begin()    { i.Store(free) }
func (i *idleness) end() bool { return i.Swap(busy) != busy }

// long ends it if there was no request since the last call. Who had one after that may have sent the next one already, which would be lost.
func (i *idleness) long() bool {
	if i.CompareAndSwap(stillFree, busy) {
		return true
	}
	i.CompareAndSwap(free, stillFree)
	return false
}

func newLimited(l net.Listener, most int) *limited {
	listening, stop := context.WithCancel(context.Background())
	return &limited{Listener: l, slots: make(chan struct{}, max(most, 1)), listening: listening, close: stop, open: map[*admitted]struct{}{}}
}

// Accept implements net.Listener.
func (l *limited) Accept() (net.Conn, error) {
	select {
	case l.slots <- struct{}{}:
	case <-l.listening.Done():
		return nil, net.ErrClosed
	}
	conn, err := l.Listener.Accept()
	if err != nil {
		<-l.slots
		return nil, err
	}
	a := &admitted{Conn: conn, listening: l.listening}
	untrack := l.address.Track(conn)
	a.leave = sync.OnceFunc(func() {
		untrack()
		l.mu.Lock()
		delete(l.open, a)
		l.mu.Unlock()
		<-l.slots
	})
	l.mu.Lock()
	l.open[a] = struct{}{}
	l.mu.Unlock()
	return a, nil
}

// Close implements io.Closer. Connections stay open. It may be called more than once.
func (l *limited) Close() error {
	l.close()
	if err := l.Listener.Close(); !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}

// crowded reports whether fewer than a quarter of the connections are left.
func (l *limited) crowded() bool { return len(l.slots) > cap(l.slots)-cap(l.slots)/4 }

// full reports whether others wait.
func (l *limited) full() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.open) == cap(l.slots)
}

// rest closes the connections that net/http has and that had no request since the last call.
func (l *limited) rest() {
	var idle []*admitted
	l.mu.Lock()
	for a := range l.open {
		if a.idle.long() {
			idle = append(idle, a)
		}
	}
	l.mu.Unlock()
	for _, a := range idle {
		_ = a.Close()
	}
}

// Close implements io.Closer.
func (a *admitted) Close() error {
	defer a.leave()
	if limit := a.lingerTime.Swap(0); limit > 0 {
		a.idle.begin() // a crowded listener may close it
		a.linger(time.Duration(limit))
	}
	return a.Conn.Close()
}

// stateChanged is told by net/http how its connections are.
func stateChanged(conn net.Conn, state http.ConnState) {
	if a := admittedOf(conn); a != nil {
		if a.idle.end(); state == http.StateIdle {
			a.idle.begin()
		}
	}
}

// admittedOf returns the accepted connection below conn, or nil if another listener accepted it.
func admittedOf(conn net.Conn) *admitted {
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	a, _ := conn.(*admitted)
	return a
}
