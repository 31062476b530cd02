// SPDX-License-Identifier: Apache-2.0

// Package vip is a gate's part in moving a virtual address. keepalived decides which host holds the
// address, and its health checks tell the node what the address is.
//
// A TCP connection cannot follow the address, and a client that only reads never learns of the
// move. So:
//
//   - The holder reports its connections to the other gates, and the next holder resets them
//     (share.go).
//   - A holder that has clients keeps the address when a preferred host returns (InUse).
//   - A holder that stops gives the address up only when no request is running (release.go).
package vip

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// idleTime is how long a holder must have had no connection before a preferred host may take over.
const idleTime = 5 * time.Minute

// Address is the state of one gate's virtual address. It does nothing until Set.
type Address struct {
	log     *slog.Logger
	host    host
	port    uint16
	created time.Time
	// peers returns the nodes that could take the address.
	peers func() []string
	// ip is nil until known is closed.
	ip    atomic.Pointer[netip.Addr]
	known chan struct{}
	// held is the result of the last check of the host's addresses.
	held atomic.Bool

	// mu guards all below.
	mu sync.Mutex
	// conns are all open connections of the gate. accepted counts them, and arrived is closed at
	// the next one to the address.
	conns    map[*connection]struct{}
	accepted uint64
	arrived  chan struct{}
	// used is when the address last had a connection on this host.
	used time.Time
	// inherited is when it had one in a process from before a reload.
	inherited time.Time
	// reports are the connections of other gates, by process.
	reports map[string]*report
	stop    stopState
}

type connection struct {
	local  netip.Addr
	client netip.AddrPort
	number uint64
	opened time.Time
}

// host is what an Address needs from the kernel.
type host interface {
	// holds reports whether an interface has the address.
	holds(ip netip.Addr) bool
	// reset ends the clients' connections to server, except those that this host has.
	reset(server netip.AddrPort, clients []netip.AddrPort) error
	// deferConnections makes the listener ignore new connections, or accept them again.
	// Clients repeat their SYN, and so reach whichever host holds the address then.
	deferConnections(on bool) error
}

// kernel implements host.
type kernel struct{ listener net.Listener }

func (kernel) holds(ip netip.Addr) bool { return IsLocal(ip) }

func (k kernel) deferConnections(on bool) error { return ignorePackets(k.listener, on) }

// IsLocal reports whether an interface of this host has the address.
func IsLocal(ip netip.Addr) bool {
	addrs, _ := net.InterfaceAddrs() // the next check tries again
	return slices.ContainsFunc(addrs, func(a net.Addr) bool {
		subnet, ok := a.(*net.IPNet)
		return ok && subnet.IP.Equal(ip.AsSlice())
	})
}

// New takes the gate's listener, and a function that returns the other nodes whose gates have the
// same port.
func New(l net.Listener, peers func() []string, log *slog.Logger) *Address {
	return &Address{
		log:     log,
		created: time.Now(),
		host:    kernel{l},
		port:    endpoint(l.Addr()).Port(),
		peers:   peers,
		known:   make(chan struct{}),
		arrived: make(chan struct{}),
		conns:   map[*connection]struct{}{},
		reports: map[string]*report{},
		stop:    stopState{released: make(chan struct{})},
	}
}

func endpoint(a net.Addr) netip.AddrPort {
	tcp, _ := a.(*net.TCPAddr) // nil gives the zero value
	return netip.AddrPortFrom(tcp.AddrPort().Addr().Unmap(), tcp.AddrPort().Port())
}

// Set names the address.
func (a *Address) Set(ip netip.Addr) {
	if ip = ip.Unmap(); a.ip.Swap(&ip) != nil {
		return
	}
	if a.host.holds(ip) { // after a reload: the previous process may have clients, and has not reported them yet
		a.held.Store(true)
		a.mu.Lock()
		a.used = time.Now()
		a.inherited = time.Now()
		a.mu.Unlock()
	}
	close(a.known)
}

func (a *Address) is(ip netip.Addr) bool {
	own := a.ip.Load()
	return own != nil && *own == ip
}

// mayBe is like is, but true until keepalived's first check is due. After a reload, clients arrive
// before that.
func (a *Address) mayBe(ip netip.Addr) bool {
	return a.is(ip) || a.ip.Load() == nil && time.Since(a.created) < 3*interval
}

// Track records a connection that the gate has accepted, until closed is called. a may be nil.
func (a *Address) Track(conn net.Conn) (closed func()) {
	if a == nil {
		return func() {}
	}
	c := &connection{local: endpoint(conn.LocalAddr()).Addr(), client: endpoint(conn.RemoteAddr()), opened: time.Now()}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.stop.phase >= deferring {
		_ = ignorePackets(conn, false) // a handshake that was under way has inherited it from the listener
	}
	a.accepted++
	c.number = a.accepted
	a.conns[c] = struct{}{}
	if a.is(c.local) {
		a.held.Store(true)
		close(a.arrived)
		a.used = c.opened
		a.arrived = make(chan struct{})
	}
	return func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.conns, c)
	}
}

// clients returns those that are connected to the address and match. It needs mu.
func (a *Address) clients(match func(*connection) bool) (clients []netip.AddrPort) {
	for c := range a.conns {
		if match(c) && a.is(c.local) {
			clients = append(clients, c.client)
		}
	}
	return clients
}

// InUse reports whether this host holds the address, and has had a client on it within idleTime.
func (a *Address) InUse() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.held.Load() && time.Since(a.used) < idleTime
}

// Run shares this gate's connections and resets those of former holders, until ctx ends. a may be
// nil.
func (a *Address) Run(ctx context.Context, send Send) {
	if a == nil {
		return
	}
	select {
	case <-a.known:
		a.watch(ctx, send)
	case <-ctx.Done():
	}
}
