// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// knockLasts is for how long the answer of a gate counts. A busy cluster renews its leases late, and then all requests would ask.
const knockLasts = 100 * time.Millisecond

// knocks probes gates of which nothing is heard. Concurrent requests share one probe per gate.
type knocks struct {
	nodes sync.Map // of *knock by node
}

type knock struct {
	// turn holds a token while a probe runs.
	turn chan struct{}
	last atomic.Pointer[probeResult]
}

type probeResult struct {
	at  time.Time
	err error
}

// answered reports whether a gate has answered just now.
func (k *knocks) answered(node string) bool {
	state, ok := k.nodes.Load(node)
	if !ok {
		return false
	}
	last := state.(*knock).last.Load()
	return last != nil && last.err == nil && time.Since(last.at) < knockLasts
}

// unresponsive reports whether a probe of a gate failed a moment ago.
func (k *knocks) unresponsive(node string) bool {
	state, ok := k.nodes.Load(node)
	if !ok {
		return false
	}
	last := state.(*knock).last.Load()
	return last != nil && last.err != nil && time.Since(last.at) < cooldown
}

// ask reports why a gate does not answer, as an error of a connection that was not made: nothing was sent to it.
func (k *knocks) ask(ctx context.Context, node string, probe func(context.Context, string) error) error {
	stored, _ := k.nodes.LoadOrStore(node, &knock{turn: make(chan struct{}, 1)})
	state, began := stored.(*knock), time.Now()
	select {
	case state.turn <- struct{}{}:
		defer func() { <-state.turn }()
	case <-ctx.Done():
		return &net.OpError{Op: "dial", Net: "tcp", Err: ctx.Err()}
	}
	if last := state.last.Load(); last != nil && last.at.After(began) {
		return last.err
	}
	err := probe(ctx, node)
	if ctx.Err() == nil { // a canceled probe says nothing about the gate
		state.last.Store(&probeResult{time.Now(), err})
	}
	return err
}

// knock sees whether a gate of which nothing is heard answers, before it gets the request: what is sent counts as begun, and is not sent
// again. If it does not, the request waits for the next primary.
func (g *Gate) knock(ctx context.Context, x *exchange, t target) error {
	if t.fallback != "" {
		return g.probeStandby(ctx, t.node)
	} else if !t.silent {
		return nil
	}
	x.since.Store(1) // long ago: nothing was sent, so that a new primary ends the attempt at once
	return g.knocks.ask(ctx, t.node, g.probePeer)
}

// probePeer checks that another gate responds. A hung node's kernel still accepts connections, so
// the probe is a request that net/http handles itself. The error is a dial error.
func (g *Gate) probePeer(ctx context.Context, node string) error {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := g.peers.http1.DialContext(ctx, "tcp", net.JoinHostPort(node, "80"))
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(past) })()
	if _, err = io.WriteString(conn, "OPTIONS * HTTP/1.1\r\nHost: gate\r\nConnection: close\r\n\r\n"); err == nil {
		_, err = http.ReadResponse(bufio.NewReader(io.LimitReader(conn, bufferBytes)), nil) //nolint:bodyclose // the connection is closed
	}
	if err != nil {
		return &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	return nil
}
