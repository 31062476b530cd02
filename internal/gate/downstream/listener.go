// SPDX-License-Identifier: Apache-2.0

package downstream

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/gate/vip"
)

// acceptsPerTurn is how many connections are accepted before other goroutines run. Thousands of TLS
// handshakes at once would delay the renewal of a lease.
const acceptsPerTurn = 16

// listener limits the open connections. Others wait in the kernel, so nothing that their clients
// have sent is lost.
type listener struct {
	net.Listener
	// slots has a token for each connection, and one for the next.
	slots chan struct{}
	// listening ends at Close.
	listening context.Context
	close     context.CancelFunc
	// address may be nil.
	address *vip.Address
	accepts atomic.Int64

	// mu guards open.
	mu   sync.Mutex
	open map[*Conn]struct{}
}

// Conn is a client's connection.
type Conn struct {
	net.Conn
	leave func()
	// listening ends when the listener closes. lingerTime is how long Close may linger, in
	// nanoseconds.
	listening  context.Context
	lingerTime atomic.Int64
	// stream is what net/http reads and writes: this connection, or TLS over it.
	stream net.Conn

	// mu guards the fields below. It is held while the connection is dismissed.
	mu sync.Mutex
	// idle is set while the connection has no request.
	idle bool
	// idleChecks counts the calls of dismissIdle since it last had one, or was dismissed.
	idleChecks int
	// usesHTTP1 is set by its first HTTP/1 request.
	usesHTTP1 bool
	// dismissed is set once its client has been told that it ends.
	dismissed bool
}

func newListener(l net.Listener, most int) *listener {
	listening, stop := context.WithCancel(context.Background())
	return &listener{
		Listener:  l,
		slots:     make(chan struct{}, max(most, 1)),
		listening: listening,
		close:     stop,
		open:      map[*Conn]struct{}{},
	}
}

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	select {
	case l.slots <- struct{}{}:
	case <-l.listening.Done():
		return nil, net.ErrClosed
	}
	if l.accepts.Add(1)%acceptsPerTurn == 0 {
		runtime.Gosched()
	}
	conn, err := l.Listener.Accept()
	if err != nil {
		<-l.slots
		return nil, err
	}
	a := &Conn{Conn: conn, listening: l.listening}
	a.limitUnsent()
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
func (l *listener) Close() error {
	l.close()
	if err := l.Listener.Close(); !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}

// crowded reports whether fewer than a quarter of the connections are left.
func (l *listener) crowded() bool { return len(l.slots) > cap(l.slots)-cap(l.slots)/4 }

// full reports whether new connections must wait.
func (l *listener) full() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.open) == cap(l.slots)
}

// accepted returns the Conn below conn, or nil if another listener accepted it.
func accepted(conn net.Conn) *Conn {
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	a, _ := conn.(*Conn)
	return a
}

type connKey struct{}

// ConnOf returns the connection of a request, or nil if no Server has accepted it.
func ConnOf(r *http.Request) *Conn {
	a, _ := r.Context().Value(connKey{}).(*Conn)
	return a
}

// Linger makes Close wait for the client to close too, for at most limit.
func (a *Conn) Linger(limit time.Duration) { a.lingerTime.Store(int64(limit)) }

// Close implements io.Closer.
func (a *Conn) Close() error {
	defer a.leave()
	if limit := a.lingerTime.Swap(0); limit > 0 {
		a.linger(time.Duration(limit))
	}
	return a.Conn.Close()
}

// linger half-closes the connection and discards input until the client closes too (RFC 9112,
// section 9.6). Closing with unread input sends a reset, which can destroy the response.
func (a *Conn) linger(limit time.Duration) {
	if !a.closeWrite() || a.SetReadDeadline(time.Now().Add(limit)) != nil {
		return
	}
	defer context.AfterFunc(a.listening, func() { _ = a.SetReadDeadline(time.Now().Add(LastCall)) })() // on shutdown

	// It ends at EOF, a reset or the deadline. A crowded listener closes it once the input pauses.
	a.mu.Lock()
	a.dismissed = true
	a.mu.Unlock()
	input := make([]byte, 8<<10)
	for {
		a.setIdle(true)
		if _, err := a.Read(input); err != nil {
			return
		}
	}
}

// closeWrite half-closes the connection, and reports whether it could.
func (a *Conn) closeWrite() bool {
	half, ok := a.Conn.(interface{ CloseWrite() error })
	return ok && half.CloseWrite() == nil
}

// Reset aborts the connection. That is the only way to mark a response without framing as
// incomplete.
func (a *Conn) Reset() {
	if tcp, ok := a.Conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // fails only if it is closed already
	}
	_ = a.Conn.Close()
}
