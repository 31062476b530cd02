// SPDX-License-Identifier: Apache-2.0

// Package memnet is an in-memory loopback network for tests under testing/synctest. Its connections
// have buffers, latency, deadlines and the errors of TCP, and waiting on one lets fake time
// advance.
package memnet

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/testutil/wait"
)

const (
	backlog             = 4096
	firstPort, lastPort = 10000, 65535
)

// Install makes goroutines inside synctest bubbles use this network through package sockets, and
// makes clock.Boot follow their fake time. Other goroutines are unaffected. Call it from TestMain.
func Install() {
	sockets.Substitute = &network{listeners: map[int]*listener{}, routes: map[int]route{}}
	clock.Substitute = func() (clock.Instant, bool) {
		if !wait.InBubble() {
			return 0, false
		}
		return wait.BubbleClock{}.Now(), true
	}
}

// network is one host, whose ports all bubbles share. It hands them out in turn, so a server can
// return to its port.
type network struct {
	mu               sync.Mutex
	listeners        map[int]*listener
	routes           map[int]route
	servers, clients int
}

func (*network) Active() bool { return wait.InBubble() }

func nextPort(counter *int) int {
	*counter++
	return firstPort + *counter%(lastPort-firstPort)
}

// parse treats every host name as localhost.
func parse(address string) (*net.TCPAddr, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	addr := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}
	if ip, err := netip.ParseAddr(host); err == nil {
		addr.IP = ip.AsSlice()
	}
	addr.Port, err = strconv.Atoi(port)
	return addr, err
}

func opError(op string, addr net.Addr, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Addr: addr, Err: err}
}

func (n *network) Listen(address string) (net.Listener, error) {
	addr, err := parse(address)
	if err != nil {
		return nil, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if addr.Port == 0 {
		addr.Port = nextPort(&n.servers)
	}
	if n.listeners[addr.Port] != nil {
		return nil, opError("listen", addr, os.NewSyscallError("bind", syscall.EADDRINUSE))
	}
	l := &listener{network: n, addr: addr, pending: make(chan *conn, backlog)}
	n.listeners[addr.Port] = l
	return l, nil
}

func (n *network) Dial(ctx context.Context, d *net.Dialer, address string) (net.Conn, error) {
	addr, err := parse(address)
	if err != nil {
		return nil, err
	}
	n.mu.Lock()
	via := n.routes[addr.Port]
	n.mu.Unlock()
	if err := connect(ctx, d, via.link); err != nil {
		return nil, opError("dial", addr, err)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	l := n.listeners[cmp.Or(via.target, addr.Port)]
	if l == nil || len(l.pending) == backlog || !l.addr.IP.IsUnspecified() && !l.addr.IP.Equal(addr.IP) {
		return nil, opError("dial", addr, os.NewSyscallError("connect", syscall.ECONNREFUSED))
	}
	local := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: nextPort(&n.clients)}
	if from, ok := d.LocalAddr.(*net.TCPAddr); ok {
		local.IP = from.IP
	}
	opened := time.Now()
	if via.link != nil {
		opened = opened.Add(-4 * max(latency, via.link.Delay)) // an outage may have begun during the handshakes
	}
	up := newStream()
	down := newStream()
	l.pending <- &conn{
		in:        up,
		out:       down,
		local:     addr,
		remote:    local,
		link:      via.link,
		opened:    opened,
		keepAlive: acceptedKeepAlive,
	}
	return &conn{
		in:        down,
		out:       up,
		local:     local,
		remote:    addr,
		link:      via.link,
		opened:    opened,
		keepAlive: d.KeepAliveConfig,
	}, nil
}

// connect waits for as long as the handshakes of a new connection take.
func connect(ctx context.Context, d *net.Dialer, link *Link) error {
	if link == nil {
		return retry.Sleep(ctx, latency)
	}
	takes := time.Until(link.arrival(time.Now())) + 3*link.Delay
	if d.Timeout > 0 && takes > d.Timeout {
		return cmp.Or(retry.Sleep(ctx, d.Timeout), os.ErrDeadlineExceeded)
	}
	return retry.Sleep(ctx, takes)
}

type listener struct {
	network *network
	addr    *net.TCPAddr
	pending chan *conn
}

func (l *listener) Addr() net.Addr { return l.addr }

func (l *listener) Accept() (net.Conn, error) {
	if c, ok := <-l.pending; ok {
		return c, nil
	}
	return nil, opError("accept", l.addr, net.ErrClosed)
}

func (l *listener) Close() error {
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	if l.network.listeners[l.addr.Port] != l {
		return opError("close", l.addr, net.ErrClosed)
	}
	delete(l.network.listeners, l.addr.Port)
	close(l.pending)
	for c := range l.pending {
		_ = c.Close() // cannot fail
	}
	return nil
}
