// SPDX-License-Identifier: Apache-2.0

package upstream

import (
	"bufio"
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
)

// Peers reaches other gates by the ID of their node.
type Peers struct {
	Transports
	self    string
	cluster routing.Cluster
	// sockets has a sockets.Monitored key for each HTTP/1.1 connection, and some closed ones. The
	// value is its node.
	sockets sync.Map
	// dials has a channel for each node, with a token for each dial that counts against maxDials.
	dials sync.Map
	// silentNodes had a silent connection in the last round of Run. It may be nil.
	silentNodes atomic.Pointer[map[string]bool]
	// timedOut has the time.Time of the latest NoteTimeout for each node, until that is too old.
	timedOut sync.Map
	// pollPassed and pollFailed are set if any poll has done so since the last round of Run.
	pollPassed, pollFailed atomic.Bool
}

// NewPeers returns the connections from the node self to other gates. The caller must call Run.
func NewPeers(self string, cluster routing.Cluster) *Peers {
	p := &Peers{self: self, cluster: cluster}
	h2 := &http.HTTP2Config{MaxReceiveBufferPerStream: farWindow, SendPingTimeout: pingAfter, PingTimeout: pingTimeout}
	p.HTTP1, p.HTTP2 = Transport{
		newTransport(nil, peerIdle, p.dialer("http/1.1", 0)),
	}, Transport{newTransport(h2, peerIdle, p.dialer("h2", ackTimeout))}
	return p
}

// dialer connects to other gates. limit is TCP_USER_TIMEOUT, or 0 to leave that to Run.
func (p *Peers) dialer(alpn string, limit time.Duration) dialFunc {
	dialer := &net.Dialer{
		Timeout: DialTimeout,
		KeepAliveConfig: net.KeepAliveConfig{
			Enable:   true,
			Idle:     pingAfter,
			Interval: probeInterval,
			Count:    keepAliveProbes,
		},
	}
	setAckTimeout(dialer, limit)
	return func(ctx context.Context, network, node string) (net.Conn, error) {
		node, _, err := net.SplitHostPort(node)
		if err != nil {
			return nil, fmt.Errorf("peer gate address: %w", err)
		}
		peer, ok := p.cluster.Peer(node)
		if !ok {
			return nil, &net.OpError{Op: "dial", Net: network, Err: errors.New("unknown peer gate")}
		}

		done, err := p.awaitDialTurn(ctx, node)
		if err != nil {
			return nil, err
		}
		defer done()

		conn, err := dialSocket(ctx, dialer, peer.Address)
		if w, ok := conn.(sockets.Monitored); ok && limit == 0 {
			p.sockets.Store(w, node)
		}
		if err != nil || peer.Certificate == "" {
			return conn, err
		}
		return handshake(ctx, conn, pinned(peer.Certificate, alpn))
	}
}

// pinned accepts only the certificate that a node has advertised to the cluster, whatever its
// issuer and name.
func pinned(certificate, protocol string) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS12, NextProtos: []string{protocol},
		InsecureSkipVerify: true, // VerifyPeerCertificate is stricter
		VerifyPeerCertificate: func(raw [][]byte, _ [][]*x509.Certificate) error {
			if len(raw) > 0 {
				if sum := sha256.Sum256(raw[0]); string(sum[:]) == certificate {
					return nil
				}
			}
			return errors.New("the peer gate's certificate differs from the one its node advertised")
		},
	}
}

// PoolName is the URL host for a node's gate; the transport finds the address. The port only
// selects a pool of connections. TLS has its own, so that no earlier plaintext connection is
// reused, and so has each address and process: after a reload, the old connections still lead to
// the old process.
func PoolName(p routing.Peer, node string) string {
	port := 1024 + 2*(xxhash.Sum64String(p.Address+cmp.Or(p.Process, p.Pass))%30000)
	if p.Certificate != "" {
		port++
	}
	return node + ":" + strconv.FormatUint(port, 10)
}

// Probe checks that another gate responds. A hung node's kernel still accepts connections, so
// the probe is a request that net/http handles itself, in every release.
func (p *Peers) Probe(ctx context.Context, node string) error {
	ctx, cancel := context.WithTimeout(ctx, DialTimeout)
	defer cancel()
	conn, err := p.HTTP1.DialContext(ctx, "tcp", net.JoinHostPort(node, "80"))
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(sockets.Past) })()
	if _, err = io.WriteString(conn, "OPTIONS * HTTP/1.1\r\nHost: gate\r\nConnection: close\r\n\r\n"); err == nil {
		//nolint:bodyclose // the connection is closed
		_, err = http.ReadResponse(bufio.NewReader(io.LimitReader(conn, maxGateResponse)), nil)
	}
	return err
}

// Endpoint returns a channel to one of the protocol.Endpoints at a node's gate.
func (p *Peers) Endpoint(node, group, header, value string) Channel {
	c := p.ToServer(node, group)
	c.Header[header] = []string{value}
	c.Header[protocol.HeaderEpoch] = []string{protocol.NoEpoch}
	return c
}

// ToServer returns a channel to a node's server, for requests that need no lease.
func (p *Peers) ToServer(node, group string) Channel {
	peer, _ := p.cluster.Peer(node) // the dial fails if it is unknown
	return Channel{Through: p.HTTP1, Address: PoolName(peer, node), Limit: maxGateResponse, Header: http.Header{
		protocol.HeaderPass: {peer.Pass}, protocol.HeaderGroup: {group}, protocol.HeaderOrigin: {p.self},
	}}
}
