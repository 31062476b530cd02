// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"cmp"
	"log/slog"
	"net"
	"slices"
	"time"
)

const (
	// connectionsCap bounds the connections of the gRPC port where files do not: each takes memory,
	// too.
	connectionsCap = 32 << 10
	// At the limit, one connection in so many makes room.
	evictedShare = 8
	// evictionWarning is the time between two warnings of that.
	evictionWarning = time.Minute
)

// evicting is the listener of the gRPC port and of the HTTP port, for one goroutine. Near its limit
// it closes the connections that have been silent for longest. It cannot let new ones wait, as the
// gate does: the next one may be a new leader or a liveness probe. Those that carry appends or
// watches are never silent for long. One that is seldom used looks like one that was forgotten,
// since both answer gRPC's pings; it is opened again when it is needed.
type evicting struct {
	net.Listener
	// most is at least evictedShare.
	most int
	log  *slog.Logger
	port string // names the port in the log
	// accepted may have been closed since. They are given out as they are: gRPC sets the timeouts
	// of nothing but a *net.TCPConn.
	accepted []*net.TCPConn
	warned   time.Time
}

// LimitConnections keeps at most limit connections of l open, by closing the longest idle ones.
// limit must be at least 8. port names the listener in the log.
func LimitConnections(l net.Listener, limit int, port string, log *slog.Logger) net.Listener {
	return &evicting{Listener: l, most: limit, log: log, port: port}
}

// Accept implements net.Listener.
func (l *evicting) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if tcp, ok := conn.(*net.TCPConn); ok {
		if len(l.accepted) >= l.most {
			l.makeRoom()
		}
		l.accepted = append(l.accepted, tcp)
	}
	return conn, err
}

// makeRoom forgets the connections that were closed, and closes others until a share is free: to
// look at all for each new one would take too long.
func (l *evicting) makeRoom() {
	type silent struct {
		conn *net.TCPConn
		ms   uint32
	}
	var open []silent
	for _, conn := range slices.Backward(l.accepted) { // the newest wins a tie
		if ms, isOpen := silence(conn); isOpen {
			open = append(open, silent{conn, ms})
		}
	}
	slices.SortStableFunc(open, func(a, b silent) int { return cmp.Compare(a.ms, b.ms) })
	stay := min(len(open), l.most-l.most/evictedShare)
	l.accepted = make([]*net.TCPConn, stay, l.most)
	for i, s := range open[:stay] {
		l.accepted[stay-1-i] = s.conn
	}
	if stay < len(open) && time.Since(l.warned) >= evictionWarning {
		l.warned = time.Now()
		l.log.Warn("too many connections, closing the longest idle ones: look for a client that leaks connections",
			"port", l.port,
			"limit", l.most,
			"open", len(open),
			"left", stay,
			"one_from", open[len(open)-1].conn.RemoteAddr().String())
	}
	for _, s := range open[stay:] {
		_ = s.conn.Close() // gRPC sees it as lost
	}
}
