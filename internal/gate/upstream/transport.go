// SPDX-License-Identifier: Apache-2.0

// Package upstream has a gate's connections to model servers and to other gates.
package upstream

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptrace"
	"time"

	"github.com/hastate/hastate/internal/gate/protocol"
)

const (
	// DialTimeout bounds a new connection, and then its TLS handshake.
	DialTimeout = 2 * time.Second
	// ServerIdle is less than model servers keep an idle connection (5 s is common): a request that
	// is sent while they close it would be lost.
	ServerIdle = 3 * time.Second
	// IdleConnections are kept to one address.
	IdleConnections = 1024
	// peerIdle must be less than the idle limit of other gates. unusedIdle is for a connection that
	// has had no request, which they close after their header timeout.
	peerIdle, unusedIdle = 30 * time.Second, 5 * time.Second
	// pingAfter and pingTimeout detect a lost gate that has open but silent gRPC calls.
	pingAfter, pingTimeout = 5 * time.Second, 5 * time.Second
	// ackTimeout is how long another gate's host may acknowledge nothing. TCP itself would retry
	// for 15 minutes.
	ackTimeout = 10 * time.Second
	// nearWindow and farWindow are how much of a gRPC response is buffered from a server and from
	// another gate.
	nearWindow, farWindow = 256 << 10, 1 << 20
)

// Transports are for HTTP/1.1, which most servers know and which costs least, and for gRPC, which
// needs HTTP/2.
type Transports struct{ HTTP1, HTTP2 Transport }

// For returns the transport for a request.
func (t Transports) For(grpc bool) Transport {
	if grpc {
		return t.HTTP2
	}
	return t.HTTP1
}

// Close closes the idle connections.
func (t Transports) Close() {
	t.HTTP1.CloseIdleConnections()
	t.HTTP2.CloseIdleConnections()
}

// Transport reuses an HTTP/1.1 connection only once it is known to be empty. http.Transport offers
// a connection just before it checks for surplus data, which the next request would otherwise get
// as its response.
type Transport struct{ *http.Transport }

// RoundTrip reports the failure of a request of which nothing was sent as a dial error.
func (t Transport) RoundTrip(r *http.Request) (*http.Response, error) {
	return t.deliver(r, new(delivery))
}

func (t Transport) deliver(r *http.Request, d *delivery) (*http.Response, error) {
	defer d.needsConn.Store(false)
	trace := &httptrace.ClientTrace{GetConn: func(string) { d.needsConn.Store(true) }}
	trace.GotConn = func(info httptrace.GotConnInfo) {
		d.needsConn.Store(false)
		d.connected = true
		d.conn, _ = info.Conn.(*http1Conn)
		if d.conn != nil {
			if d.conn.retired.Load() || d.conn.written.Load() == 0 && info.IdleTime > unusedIdle {
				_ = d.conn.Close() // nothing gets written, so the transport takes another
			} else if info.Reused {
				awaitIdle(d.conn.Conn)
			}
			d.before = d.conn.written.Load()
			d.conn.uploading.Store(r.ContentLength != 0 && r.Header.Get("Upgrade") == "")
		}
	}
	res, err := t.Transport.RoundTrip(r.WithContext(
		httptrace.WithClientTrace(context.WithValue(r.Context(), deliveryKey{}, d), trace),
	))
	if err != nil && !d.sent() {
		err = &net.OpError{Op: "dial", Net: "tcp", Err: err}
	} else if err == nil && d.conn != nil && closesAfter(res) {
		d.conn.retired.Store(true)
	}
	return res, err
}

// Failure converts a transport's error. Only a dial error proves that nothing was sent.
func Failure(err error) *protocol.Failure {
	f := &protocol.Failure{
		Status:  http.StatusBadGateway,
		Started: true,
		Reason:  "the connection to the model server was lost",
		Cause:   err,
	}
	var op *net.OpError
	if errors.As(err, &op) && op.Op == "dial" && !errors.Is(err, errNoGRPC) { // waiting does not fix a wrong port
		f.Started = false
		f.Reason = "the model server cannot be reached"
	}
	if wrong, ok := errors.AsType[*grpcAddressError](err); ok {
		f.Reason = wrong.Error()
	}
	return f
}

type dialFunc func(ctx context.Context, network, address string) (net.Conn, error)

// newTransport returns a transport for HTTP/2 if h2 is set, and otherwise for HTTP/1.1.
func newTransport(h2 *http.HTTP2Config, idle time.Duration, dial dialFunc) *http.Transport {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(h2 == nil)
	protocols.SetUnencryptedHTTP2(h2 != nil)
	t := &http.Transport{
		DialContext: dial, Protocols: protocols, HTTP2: h2, DisableCompression: true, IdleConnTimeout: idle,
		MaxIdleConnsPerHost: IdleConnections, ExpectContinueTimeout: DialTimeout,
	}
	if h2 == nil {
		t.Proxy = refuseReplay
		t.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := dial(ctx, network, address)
			if err != nil {
				return nil, err
			}
			return &http1Conn{Conn: conn, closed: make(chan struct{})}, nil
		}
	}
	return t
}

// Server is how to reach a local model server. GRPCAddress and TLS are optional.
type Server struct {
	Address     string
	GRPCAddress string
	TLS         *tls.Config
}

// ForServers returns the transports to the local model servers.
func ForServers(servers ...Server) Transports {
	h2 := &http.HTTP2Config{MaxReceiveBufferPerStream: nearWindow} // no pings: gRPC servers take them for an attack
	return Transports{
		Transport{newTransport(nil, ServerIdle, dialServer(servers, "http/1.1"))},
		Transport{newTransport(h2, ServerIdle, dialGRPC(servers, dialServer(servers, "h2")))},
	}
}

func dialServer(servers []Server, alpn string) dialFunc {
	dialer := &net.Dialer{Timeout: DialTimeout}
	secure := map[string]*tls.Config{}
	for _, b := range servers {
		if b.TLS != nil {
			c := b.TLS.Clone()
			// Connections are not kept for long.
			c.NextProtos = []string{alpn}
			c.ClientSessionCache = tls.NewLRUClientSessionCache(0)
			secure[b.Address] = c
			secure[b.GRPCAddress] = c
		}
	}
	return func(ctx context.Context, _, address string) (net.Conn, error) {
		conn, err := dialSocket(ctx, dialer, address)
		if err != nil || secure[address] == nil {
			return conn, err
		}
		return handshake(ctx, conn, secure[address])
	}
}

// handshake begins TLS on a connection that was just made. An error closes it.
func handshake(ctx context.Context, conn net.Conn, cfg *tls.Config) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, DialTimeout)
	defer cancel()
	secure := tls.Client(conn, cfg)
	if err := secure.HandshakeContext(ctx); err != nil {
		_ = conn.Close()
		return nil, &net.OpError{
			Op:   "dial",
			Net:  conn.RemoteAddr().Network(),
			Addr: conn.RemoteAddr(),
			Err:  fmt.Errorf("handshake: %w", err),
		}
	}
	return secure, nil
}
