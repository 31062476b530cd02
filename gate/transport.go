// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync"
	"time"
)

const (
	// dialTimeout bounds one connection being made, with its TLS.
	dialTimeout = 2 * time.Second
	// instanceIdle is less than model servers keep an idle connection (5 s is common): a request that is
	// sent while they close it would be lost.
	instanceIdle = 3 * time.Second
	// peerIdle must be less than Limits.Idle of other gates, unless somebody makes that very short.
	peerIdle = 30 * time.Second
	// unusedIdle is peerIdle for a connection that has had no request. Other gates close it after Limits.HeaderTime.
	unusedIdle = 5 * time.Second
	// pingAfter and pingTimeout find out that a gate is lost to which calls are open but silent.
	pingAfter, pingTimeout = 5 * time.Second, 5 * time.Second
	// unconfirmed is how long the host of another gate may confirm nothing of what was sent. TCP itself would try for 15 minutes.
	unconfirmed = 10 * time.Second
	// idleConnections are kept to one address.
	idleConnections = 1024
	// maxStreams is how many gRPC calls one connection carries.
	maxStreams = 1000
	// nearWindow is how much of the answer of an instance may come before the other side takes it, farWindow that of another gate or a client, which
	// may be far away. It is kept in memory: net/http would allow 4 MiB of an answer.
	nearWindow, farWindow = 256 << 10, 1 << 20
	// connectionWindow is for all requests of a connection over HTTP/2 together.
	connectionWindow = 16 * farWindow
)

// transports are for HTTP/1.1, which most servers know and which costs least, and for gRPC, which needs
// HTTP/2.
type transports struct{ http1, http2 settled }

// RoundTrip reports the failure of a request of which nothing was sent as a dial error.
func (t settled) RoundTrip(r *http.Request) (*http.Response, error) {
	d := new(delivery)
	trace := &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		d.connected = true
		if d.conn, _ = info.Conn.(*upstream); d.conn != nil {
			if d.conn.retired.Load() || d.conn.written.Load() == 0 && info.IdleTime > unusedIdle {
				_ = d.conn.Close() // nothing gets written, so the transport takes another
			} else if info.Reused {
				settle(d.conn.Conn)
			}
			d.before = d.conn.written.Load()
			d.conn.uploading.Store(r.ContentLength != 0 && r.Header.Get("Upgrade") == "")
		}
	}}
	res, err := t.Transport.RoundTrip(r.WithContext(httptrace.WithClientTrace(context.WithValue(r.Context(), deliveryKey{}, d), trace)))
	if err != nil && !d.sent() {
		err = &net.OpError{Op: "dial", Net: "tcp", Err: err}
	} else if err == nil && d.conn != nil && closesAfter(res) {
		d.conn.retired.Store(true)
	}
	return res, err
}

func (t transports) close() {
	t.http1.CloseIdleConnections()
	t.http2.CloseIdleConnections()
}

type dialFunc func(ctx context.Context, network, address string) (net.Conn, error)

// newTransport makes one for HTTP/1.1, or for HTTP/2 if that is said.
func newTransport(two *http.HTTP2Config, idle time.Duration, dial dialFunc) *http.Transport {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(two == nil)
	protocols.SetUnencryptedHTTP2(two != nil)
	t := &http.Transport{
		DialContext: dial, Protocols: protocols, HTTP2: two, DisableCompression: true, IdleConnTimeout: idle,
		MaxIdleConnsPerHost: idleConnections, ExpectContinueTimeout: dialTimeout,
	}
	if two == nil {
		t.Proxy = refuseReplay
		t.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := dial(ctx, network, address)
			if err != nil {
				return nil, err
			}
			return &upstream{Conn: conn, closed: make(chan struct{})}, nil
		}
	}
	return t
}

func instanceTransports(instances []Instance) transports {
	// No pings: gRPC servers take them for an attack.
	two := &http.HTTP2Config{MaxReceiveBufferPerStream: nearWindow}
	return transports{
		settled{newTransport(nil, instanceIdle, dialInstance(instances, "http/1.1"))},
		settled{newTransport(two, instanceIdle, dialGRPC(instances, dialInstance(instances, "h2")))},
	}
}

// dialInstance speaks TLS with those instances that want it.
func dialInstance(instances []Instance, protocol string) dialFunc {
	dialer := &net.Dialer{Timeout: dialTimeout}
	secure := map[string]*tls.Config{}
	for _, b := range instances {
		if b.TLS != nil {
			c := b.TLS.Clone()
			c.NextProtos, c.ClientSessionCache = []string{protocol}, tls.NewLRUClientSessionCache(0) // connections are not kept for long
			secure[b.Address], secure[b.GRPCAddress] = c, c
		}
	}
	return func(ctx context.Context, _, address string) (net.Conn, error) {
		conn, err := dialObserved(ctx, dialer, address)
		if err != nil || secure[address] == nil {
			return conn, err
		}
		return handshake(ctx, conn, secure[address])
	}
}

// handshake begins TLS on a connection that was just made. An error closes it.
func handshake(ctx context.Context, conn net.Conn, cfg *tls.Config) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	secure := tls.Client(conn, cfg)
	if err := secure.HandshakeContext(ctx); err != nil {
		_ = conn.Close()
		return nil, &net.OpError{Op: "dial", Net: conn.RemoteAddr().Network(), Addr: conn.RemoteAddr(), Err: fmt.Errorf("handshake: %w", err)}
	}
	return secure, nil
}

// peerTransports reach other gates by the id of their node.
func peerTransports(cfg *Config, silent *silences) transports {
	two := &http.HTTP2Config{MaxReceiveBufferPerStream: farWindow, SendPingTimeout: pingAfter, PingTimeout: pingTimeout}
	return transports{settled{newTransport(nil, peerIdle, dialPeer(cfg, silent, "http/1.1", 0))}, settled{newTransport(two, peerIdle, dialPeer(cfg, silent, "h2", unconfirmed))}}
}

// dialPeer connects to other gates. What they do not confirm within limit ends the connection; 0: see silences.
func dialPeer(cfg *Config, silent *silences, protocol string, limit time.Duration) dialFunc {
	dialer := &net.Dialer{Timeout: dialTimeout, KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: pingAfter, Interval: time.Second, Count: int(unconfirmed / time.Second)}}
	limitUnconfirmed(dialer, limit)
	return func(ctx context.Context, network, node string) (net.Conn, error) {
		node, _, err := net.SplitHostPort(node)
		if err != nil {
			return nil, fmt.Errorf("peer gate address: %w", err)
		}
		peer, ok := cfg.Cluster.Peer(node)
		if !ok {
			return nil, &net.OpError{Op: "dial", Net: network, Err: errors.New("unknown peer gate")}
		}
		conn, err := dialObserved(ctx, dialer, peer.Address)
		if w, ok := conn.(*observed); ok && limit == 0 {
			silent.add(w)
		}
		if err != nil || peer.Certificate == "" {
			return conn, err
		}
		return handshake(ctx, conn, pinned(peer.Certificate, protocol))
	}
}

// pinned accepts one certificate, whoever has signed it and whatever name it is for: the node has told
// it over the connections of the cluster.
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

func newServer(handler http.Handler, s *Settings, errorLog *log.Logger) *http.Server {
	l := s.Limits
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetHTTP2(true)
	protocols.SetUnencryptedHTTP2(true)
	two := &http.HTTP2Config{
		MaxConcurrentStreams: maxStreams, SendPingTimeout: l.Idle / 2, PingTimeout: 15 * time.Second,
		// Another gate has the calls of all its clients on one connection. Those whose instance does not read on must leave room for others.
		MaxReceiveBufferPerStream: farWindow, MaxReceiveBufferPerConnection: connectionWindow,
	}
	// No ReadTimeout or WriteTimeout: streams may last. See patience.
	return &http.Server{
		Handler: handler, Protocols: protocols, TLSConfig: s.TLS, ReadHeaderTimeout: l.HeaderTime, IdleTimeout: l.Idle, MaxHeaderBytes: l.HeaderBytes,
		HTTP2: two, ConnState: stateChanged, ConnContext: withConn, ErrorLog: errorLog,
	}
}

// buffers are those that answers are copied with.
type buffers struct{ pool sync.Pool }

const bufferBytes = 32 << 10

// Get implements httputil.BufferPool.
func (b *buffers) Get() []byte {
	if p, ok := b.pool.Get().(*[bufferBytes]byte); ok {
		return p[:]
	}
	return make([]byte, bufferBytes)
}

// Put implements httputil.BufferPool.
func (b *buffers) Put(p []byte) { b.pool.Put((*[bufferBytes]byte)(p)) }
