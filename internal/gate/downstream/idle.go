// SPDX-License-Identifier: Apache-2.0

package downstream

import (
	"bufio"
	"maps"
	"math"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"golang.org/x/net/http2"
)

// A crowded listener ends idle connections. A client may send a request on one at any moment, and
// after a plain close it could not know whether that has run. So the connection is first dismissed:
// HTTP/1 gets a 408, which answers such a request, and HTTP/2 gets a GOAWAY.

// dismissTimeout bounds that write, because the client may not have read its last response.
const dismissTimeout = time.Second

func stateChanged(conn net.Conn, state http.ConnState) {
	if a := accepted(conn); a != nil {
		a.setIdle(state == http.StateIdle)
	}
}

func (a *Conn) setIdle(idle bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.idle = idle
	a.idleChecks = 0
}

// unlessRefused keeps the HTTP/1 requests from a handler that a dismissal has answered.
func unlessRefused(handler http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if conn := ConnOf(r); conn != nil && r.ProtoMajor == 1 && !conn.beginHTTP1() {
			conn.Linger(dismissTimeout)
			panic(http.ErrAbortHandler)
		}
		handler.ServeHTTP(w, r)
	})
}

// beginHTTP1 reports whether a request may run. If so, the connection is not dismissed meanwhile.
func (a *Conn) beginHTTP1() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.usesHTTP1 = true
	a.idle = false // net/http does not report a request that it had already buffered
	return !a.dismissed
}

// dismissIdle dismisses the connections that had no request since the last call, and closes those
// whose clients have not done so since. refusal has further headers of the 408.
func (l *listener) dismissIdle(refusal http.Header) {
	l.mu.Lock()
	open := slices.Collect(maps.Keys(l.open))
	l.mu.Unlock()

	var ending sync.WaitGroup
	defer ending.Wait()
	for _, a := range open {
		if a.checkIdle() {
			ending.Go(func() { a.end(refusal) })
		}
	}
}

// checkIdle reports whether the connection has been idle since the last call.
func (a *Conn) checkIdle() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.idle {
		a.idleChecks++
	}
	return a.staysIdle()
}

// staysIdle needs mu.
func (a *Conn) staysIdle() bool { return a.idle && a.idleChecks > 1 }

// end takes the next step with a connection that stays idle.
func (a *Conn) end(refusal http.Header) {
	if hasInput, _ := a.Poll(); hasInput {
		return // the gate is too short of CPU to have read it yet
	}
	if isOverdue := a.dismiss(refusal); isOverdue {
		_ = a.Close()
	}
}

// dismiss tells the client that the connection ends, if that is still idle. isOverdue is set if the
// client was told before.
func (a *Conn) dismiss(refusal http.Header) (isOverdue bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.staysIdle() || a.dismissed {
		return a.staysIdle()
	}
	a.dismissed = true
	a.idleChecks = 0

	// Errors need no handling: the connection is closed if it stays idle.
	_ = a.SetWriteDeadline(time.Now().Add(dismissTimeout))
	if !a.usesHTTP1 {
		// With the highest stream ID, the frame only asks for no further requests. One that is in
		// transit is still served (RFC 9113, section 6.8).
		_ = http2.NewFramer(a.stream, nil).WriteGoAway(math.MaxInt32, http2.ErrCodeNo, nil)
		_ = a.SetWriteDeadline(time.Time{})
		return false
	}
	timeout := http.Response{
		StatusCode: http.StatusRequestTimeout,
		ProtoMajor: 1,
		ProtoMinor: 1,
		Header:     refusal,
		Close:      true,
	}
	onePacket := bufio.NewWriter(a.stream)
	_ = timeout.Write(onePacket)
	_ = onePacket.Flush()
	a.closeWrite()
	return false
}
