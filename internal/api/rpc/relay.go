// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"context"
	"crypto/tls"
	"errors"
	"math"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// Relay returns an in-memory connection to s for a client that speaks another protocol on the
// connection client. Its calls have that connection's address and certificate, and revoking the
// certificate closes that connection. The identity is never encoded, so a request cannot forge it.
// With Config.Credentials, client must be a *tls.Conn that has verified the client's certificate.
func (s *Server) Relay(client net.Conn) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///relay",
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)), // the server has the limit
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			near, far := net.Pipe()
			// Serve returns at the second Accept, and goes on serving the connection.
			if err := s.grpc.Serve(&singleListener{conn: relayed{far, client}}); !errors.Is(err, net.ErrClosed) {
				return nil, grpc.ErrServerStopped
			}
			return near, nil
		}))
}

// MaxRelays is how many clients of Relay may be connected. It leaves the other ports their files.
func MaxRelays() int { return max(maxConnections()/8, evictedShare) }

// relayed is the server's end of a Relay.
type relayed struct {
	net.Conn
	client net.Conn
}

func (r relayed) RemoteAddr() net.Addr { return r.client.RemoteAddr() }

// handshake takes over the result of the client's own TLS handshake.
func (r relayed) handshake(s *Server) (net.Conn, credentials.AuthInfo, error) {
	secure, ok := r.client.(*tls.Conn)
	if !ok || len(secure.ConnectionState().VerifiedChains) == 0 {
		return nil, nil, errors.New("the relayed client has no verified certificate")
	}
	c := s.newCaller(secure.NetConn(), credentials.TLSInfo{State: secure.ConnectionState()})
	return callerConn{r, c}, c, nil
}

// singleListener accepts one connection.
type singleListener struct {
	conn     net.Conn
	accepted bool
}

func (l *singleListener) Accept() (net.Conn, error) {
	if l.accepted {
		return nil, net.ErrClosed
	}
	l.accepted = true
	return l.conn, nil
}

func (l *singleListener) Close() error   { return nil }
func (l *singleListener) Addr() net.Addr { return l.conn.LocalAddr() }
