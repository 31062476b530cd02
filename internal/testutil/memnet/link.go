// SPDX-License-Identifier: Apache-2.0

package memnet

import (
	"net"
	"strconv"
	"time"

	"github.com/hastate/hastate/internal/base/sockets"
)

const (
	// firstRetransmit is the shortest retransmission timeout of Linux. It doubles with each loss.
	firstRetransmit = 200 * time.Millisecond
	never           = 1000 * time.Hour
)

// Link is a network path with a delay, and with outages that are known in advance.
type Link struct {
	// Delay is for one way.
	Delay time.Duration
	// Outages are sorted by their start.
	Outages []Outage
}

// Outage is a time in which a link loses every packet.
type Outage struct {
	From, To time.Time
	// Resets is set if earlier connections never work again, as after a change of address.
	Resets bool
	// Asleep is set if the dialing host sends no keep-alives meanwhile. The sleep must be too short for
	// those of the other end to time out.
	Asleep bool
}

// route is a port whose connections cross a link to reach another port.
type route struct {
	link   *Link
	target int
}

// Route returns an address on the same host as target, which leads there across link until remove
// is called. A new connection takes two round trips, as with TLS.
func Route(target net.Addr, link *Link) (address string, remove func()) {
	n, to := sockets.Substitute.(*network), target.(*net.TCPAddr)
	n.mu.Lock()
	defer n.mu.Unlock()
	port := nextPort(&n.servers)
	n.routes[port] = route{link, to.Port}
	return net.JoinHostPort(to.IP.String(), strconv.Itoa(port)), func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.routes, port)
	}
}

// arrival is when a packet that is sent now reaches the other end of a connection. l may be nil.
func (l *Link) arrival(opened time.Time) time.Time {
	sent := time.Now()
	if l == nil {
		return sent.Add(latency)
	}
	for _, o := range l.Outages {
		if sent.Before(o.From) {
			break
		}
		if o.Resets && opened.Before(o.From) {
			return sent.Add(never)
		}
		for timeout := firstRetransmit + 2*l.Delay; sent.Before(o.To); timeout *= 2 {
			sent = sent.Add(timeout)
		}
	}
	return sent.Add(max(latency, l.Delay))
}

// closeArrival is arrival for the end of a connection, which is immediate without a link.
func (l *Link) closeArrival(opened time.Time) time.Time {
	if l == nil {
		return time.Now()
	}
	return l.arrival(opened)
}
