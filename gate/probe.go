// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"math"
	"net"
	"net/http"
	"net/url"
	"strconv"

	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/jsonscan"
)

// checkPeer probes a gate that may be lost before it gets a request, because a request that was sent
// may have run. The error is a dial error.
func (g *Gate) checkPeer(ctx context.Context, a *liveAttempt, t target) error {
	timeout := dialTimeout
	switch {
	case t.fallback != "": // its host may have been lost together with the primary's
		timeout = cmp.Or(g.cfg.probeTimeout, standbyProbeTimeout)
	case t.silent:
		a.BeginWait(past) // nothing was sent, so a new primary ends the attempt at once
	default:
		return nil
	}
	if err := g.gates.Check(ctx, t.node, timeout); err != nil {
		return &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	return nil
}

// primaryUnresponsive reports whether the gate of an overdue primary fails to answer probes at once.
func (g *Gate) primaryUnresponsive(node string) bool {
	return g.gates.Unresponsive(node, cmp.Or(g.cfg.probeTimeout, overdueProbeTimeout))
}

// peerClient sends a gate's own requests to other gates.
type peerClient struct {
	cfg     *Config
	through settled
}

// probe checks that another gate responds. A hung node's kernel still accepts connections, so
// the probe is a request that net/http handles itself, in every release.
func (c peerClient) probe(ctx context.Context, node string) error {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := c.through.DialContext(ctx, "tcp", net.JoinHostPort(node, "80"))
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(past) })()
	if _, err = io.WriteString(conn, "OPTIONS * HTTP/1.1\r\nHost: gate\r\nConnection: close\r\n\r\n"); err == nil {
		_, err = http.ReadResponse(bufio.NewReader(io.LimitReader(conn, bufferBytes)), nil) //nolint:bodyclose // the connection is closed
	}
	return err
}

// channel returns the way to a node's gate, for a request about a group with one more header.
func (c peerClient) channel(node, group, name, value string) sideChannel {
	peer, _ := c.cfg.Cluster.Peer(node) // the dial fails if it is unknown
	return sideChannel{through: c.through, address: peer.poolName(node), limit: bufferBytes, header: http.Header{
		headerPass: {peer.Pass}, headerGroup: {group}, headerOrigin: {c.cfg.Node}, name: {value},
	}}
}

// report asks another gate about its model server.
func (c peerClient) report(ctx context.Context, node, group string) (report balance.Report, err error) {
	channel := c.channel(node, group, headerReport, "1")
	channel.header.Set(headerEpoch, strconv.FormatUint(math.MaxUint64, 10)) // makes an older gate refuse it
	_, body, err := channel.do(ctx, max(pollTimeout, c.cfg.probeTimeout), http.MethodGet, "/", nil)
	if f, ok := errors.AsType[*failure](err); ok && f.started && errors.Is(err, context.DeadlineExceeded) {
		c.through.CloseIdleConnections() // this host may have a new address, which no old connection survives
	}
	if jsonscan.TooDeep(body) {
		err = jsonscan.ErrTooDeep
	} else if err == nil {
		err = json.Unmarshal(body, &report)
	}
	return report, err
}

// askToMove returns how many of its streams at this node another gate can move, or 0 if it does not respond.
func (c peerClient) askToMove(ctx context.Context, node, group, action string) int {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	channel := c.channel(node, group, headerDrain, action)
	req := &http.Request{Method: http.MethodGet, URL: &url.URL{Scheme: "http", Host: channel.address, Path: "/"}, Header: channel.header}
	res, err := c.through.RoundTrip(req.WithContext(ctx))
	if err != nil {
		return 0
	}
	_ = res.Body.Close() // there is none
	n, _ := strconv.Atoi(res.Header.Get(headerDrain))
	return n
}
