// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"context"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/security/auth"
)

// blockedLinger is how long a connection stays open after a call on it was denied because of its
// certificate. Closing it makes the client connect again, with a new certificate if it has one.
const blockedLinger = 10 * time.Second

// Caller is the other end of a TLS connection. Its certificate is parsed once, in the handshake.
// A nil *Caller is a plaintext connection, which has no identity and all rights.
type Caller struct {
	credentials.TLSInfo
	who auth.Principal
	// invalid is why the certificate's role cannot be read, or nil.
	invalid error
	conn    net.Conn
	s       *Server
	// recheck, if set, verifies the certificate again. untrusted is why that has failed.
	recheck   func() error
	untrusted atomic.Pointer[error]

	// node is the node ID that the connection has proved for all methods, or nil.
	node atomic.Pointer[string]
	// first guards the registration with the server.
	first sync.Once
	// linger guards the delayed close.
	linger sync.Once
	// closed is guarded by callers.mu.
	closed bool
}

// CallerOf returns the caller of the RPC that ctx belongs to.
func CallerOf(ctx context.Context) *Caller {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return nil
	}
	c, _ := p.AuthInfo.(*Caller)
	return c
}

// Principal returns the caller's identity, which is zero without a verified certificate.
func (c *Caller) Principal() auth.Principal {
	if c == nil {
		return auth.Principal{}
	}
	return c.who
}

// identifying are server credentials that attach a Caller to each TLS connection.
type identifying struct {
	credentials.TransportCredentials
	s *Server
}

func (i identifying) Clone() credentials.TransportCredentials {
	return identifying{i.TransportCredentials.Clone(), i.s}
}

func (i identifying) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if r, ok := raw.(relayed); ok {
		return r.handshake(i.s)
	}
	conn, info, err := i.TransportCredentials.ServerHandshake(raw)
	i.s.noteRejected(raw.RemoteAddr(), err)
	secure, isTLS := info.(credentials.TLSInfo)
	if err != nil || !isTLS {
		return conn, info, err //nolint:wrapcheck // gRPC compares it
	}
	c := i.s.newCaller(raw, secure)
	return callerConn{conn, c}, c, nil
}

func (s *Server) newCaller(raw net.Conn, secure credentials.TLSInfo) *Caller {
	c := &Caller{TLSInfo: secure, conn: raw, s: s}
	if chains := secure.State.VerifiedChains; len(chains) > 0 {
		c.who, c.invalid = auth.FromCertificate(chains[0][0])
		if r, ok := s.cfg.Credentials.(rechecker); ok {
			c.recheck = r.Recheck(secure.State.PeerCertificates)
		}
		c.noteCertificate()
	}
	return c
}

// callerConn removes its Caller from the server's list when it is closed.
type callerConn struct {
	net.Conn
	caller *Caller
}

func (c callerConn) Close() error {
	c.caller.s.callers.remove(c.caller)
	return c.Conn.Close()
}

// callers tracks the open TLS connections that have made a call.
type callers struct {
	mu   sync.Mutex
	open map[*Caller]struct{}
	// memberCerts maps a member's ID to the certificate of its newest connection, even a closed
	// one.
	memberCerts map[string]string
}

func (l *callers) add(c *Caller) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !c.closed {
		l.open[c] = struct{}{}
	}
}

func (l *callers) remove(c *Caller) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c.closed = true
	delete(l.open, c)
}

func (l *callers) list() []*Caller {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Collect(maps.Keys(l.open))
}

// closeBlocked closes the connections that a change of policy or trust blocks, until ctx ends. That
// ends their streams, even one that is stuck in a send.
func (s *Server) closeBlocked(ctx context.Context) {
	for {
		changed := s.cfg.Policy.SettingsChanged()
		for _, c := range s.callers.list() {
			c.updateTrust()
			c.noteCertificate()
			if err := c.blocked(c.node.Load() != nil); err != nil {
				s.cfg.Logger.Info("closing a connection", "from", c.conn.RemoteAddr().String(), "reason", err)
				_ = c.conn.Close() // gRPC sees it as lost
			}
		}
		select {
		case <-changed:
		case <-time.After(clock.InAligned(recheckEvery)):
		case <-ctx.Done():
			return
		}
	}
}

// closeLater closes the connection after blockedLinger.
func (c *Caller) closeLater() {
	c.linger.Do(func() { time.AfterFunc(blockedLinger, func() { _ = c.conn.Close() }) })
}
