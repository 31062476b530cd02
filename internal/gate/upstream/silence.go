// SPDX-License-Identifier: Apache-2.0

package upstream

import (
	"context"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/sockets"
)

const (
	// probeInterval is the time between two TCP keep-alive probes, and between two rounds of Run.
	probeInterval = time.Second
	// maxMissedProbes is how many of them a connection may miss while the network works.
	maxMissedProbes = 10
	// recoveryRounds is for how many rounds the network must have worked. After a dropout, each
	// connection that has survived has had a probe answered by then.
	recoveryRounds = 3
)

// NotePoll records the result of a poll of another gate, which shows whether this host's link works.
func (p *Peers) NotePoll(err error) {
	if err == nil {
		p.pollPassed.Store(true)
	} else {
		p.pollFailed.Store(true)
	}
}

// NoteTimeout records that a node's gate has not responded to a poll that was sent. This host may have
// a new address, which breaks all of its connections. So the idle ones are closed, and those to the
// node count as silent until keep-alives can tell.
func (p *Peers) NoteTimeout(node string) {
	p.HTTP1.CloseIdleConnections()
	p.timedOut.Store(node, time.Now())
}

// Run closes the HTTP/1.1 connections to lost hosts until ctx ends. TCP_USER_TIMEOUT would also
// close those whose receiver is alive and has had no room for a while.
//
// While all polls fail, a connection that only waits for its response stays open. Its request has
// nowhere else to go, and TCP delivers the response after a dropout.
func (p *Peers) Run(ctx context.Context) {
	workingRounds := 0
	var lastFailure time.Time
	clock.EveryAligned(ctx, probeInterval, func() {
		p.CloseSilent(ackTimeout)
		p.findSilent()

		workingRounds++
		if !p.pollPassed.Swap(false) {
			workingRounds = 0
		}
		if p.pollFailed.Swap(false) {
			lastFailure = time.Now()
		}
		linkIsDown := time.Since(lastFailure) < ackTimeout && workingRounds < recoveryRounds
		if !linkIsDown {
			p.closeIf(func(s sockets.Silence) bool { return s.MissedProbes >= maxMissedProbes })
		}
	})
}

// HasSilentConnection reports whether a connection to a node's gate gets no acknowledgments. After a
// change of address that lasts for a while, although polls pass on new connections.
func (p *Peers) HasSilentConnection(node string) bool {
	nodes := p.silentNodes.Load()
	_, timedOut := p.timedOut.Load(node)
	return timedOut || (nodes != nil && (*nodes)[node])
}

// findSilent updates silentNodes, and expires the entries of timedOut.
func (p *Peers) findSilent() {
	nodes := map[string]bool{}
	for conn, node := range p.sockets.Range {
		// The response to one probe may still be on its way.
		silence, open := conn.(sockets.Monitored).Silence()
		if open && (silence.MissedProbes > 1 || silence.Unacknowledged > 2*probeInterval) {
			nodes[node.(string)] = true
		}
	}
	p.silentNodes.Store(&nodes)

	for node, at := range p.timedOut.Range {
		if time.Since(at.(time.Time)) >= pingAfter {
			p.timedOut.CompareAndDelete(node, at)
		}
	}
}

// CloseSilent closes the connections whose other end has acknowledged nothing for limit.
func (p *Peers) CloseSilent(limit time.Duration) {
	p.closeIf(func(s sockets.Silence) bool { return s.Unacknowledged >= limit })
}

func (p *Peers) closeIf(isLost func(sockets.Silence) bool) {
	for key := range p.sockets.Range {
		conn := key.(sockets.Monitored)
		if silence, open := conn.Silence(); !open {
			p.sockets.Delete(key)
		} else if isLost(silence) {
			_ = conn.Close() // its reader gets an error
		}
	}
}
