// SPDX-License-Identifier: Apache-2.0

package memnet

import (
	"net"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/sockets"
)

// acceptedKeepAlive is what net.Listen sets on the connections that it accepts.
var acceptedKeepAlive = net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 15 * time.Second, Count: 9}

// period is the time from one moment to another.
type period struct{ from, to time.Time }

func (p period) isNow() bool { return passed(p.from) && !passed(p.to) }

// probeLosses returns the periods in which the connection's keep-alive probes are lost. Each begins
// with a probe. The caller holds in.mu.
func (c *conn) probeLosses() (losses []period) {
	if c.link == nil || !c.keepAlive.Enable {
		return nil
	}
	for _, o := range c.link.Outages {
		switch {
		case !c.opened.Before(o.From), o.Asleep:
		case o.Resets: // in the worst case, a probe has just been answered
			losses = append(losses, period{o.From.Add(c.keepAlive.Idle), o.From.Add(never)})
		default: // in the worst case, one is just due, but none is sent while data arrives
			first := slices.MaxFunc([]time.Time{o.From, c.heard.Add(c.keepAlive.Idle)}, time.Time.Compare)
			losses = append(losses, period{first, o.To})
		}
	}
	return losses
}

// timesOut is when TCP keep-alives end the connection, or zero. The caller holds in.mu.
func (c *conn) timesOut() time.Time {
	for _, loss := range c.probeLosses() {
		lastProbe := loss.from.Add(time.Duration(c.keepAlive.Count-1) * c.keepAlive.Interval)
		if lastProbe.Before(loss.to) {
			return lastProbe.Add(c.keepAlive.Interval)
		}
	}
	return time.Time{}
}

// Silence implements sockets.Monitored.
func (c *conn) Silence() (silence sockets.Silence, open bool) {
	c.out.mu.Lock()
	if c.unacknowledged.isNow() {
		silence.Unacknowledged = time.Since(c.unacknowledged.from)
	}
	c.out.mu.Unlock()

	c.in.mu.Lock()
	defer c.in.mu.Unlock()
	for _, loss := range c.probeLosses() {
		loss.to = loss.to.Add(c.keepAlive.Interval + 2*c.link.Delay) // until the next probe is answered
		if loss.isNow() {
			silence.MissedProbes = max(silence.MissedProbes, 1+int(time.Since(loss.from)/c.keepAlive.Interval))
		}
	}
	return silence, !c.in.readClosed
}
