// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Phrases in the errors of CheckIncoming. They are part of the protocol: nothing else marks a
// request that reached the wrong node.
const (
	otherNodePhrase    = ": correct the address that "
	otherClusterPhrase = ": nodes of two clusters must not talk to each other"
)

// isMisdirected reports whether err says that the receiver is not the node that was meant.
func isMisdirected(err error) bool {
	if status.Code(err) != codes.FailedPrecondition {
		return false
	}
	text := status.Convert(err).Message()
	return strings.Contains(text, otherNodePhrase) || strings.Contains(text, otherClusterPhrase)
}

// checkReached drops a connection that has reached the wrong node, so that the next RPC resolves
// the address again. It turns the refusal into UNAVAILABLE: the peer was not reached, and an
// append must wait for it instead of failing into Raft's backoff. Other errors pass unchanged.
func (p *peer) checkReached(kind int, err error) error {
	if !isMisdirected(err) {
		return err
	}
	p.dropRemote(kind)
	return status.Errorf(codes.Unavailable, "reached the wrong node: %s", status.Convert(err).Message())
}

// dropRemote closes one connection and the others that lead to the same process.
func (p *peer) dropRemote(kind int) {
	var wrong []net.Conn
	p.mu.Lock()
	if refused := p.streams[kind]; refused.conn != nil {
		remote := refused.conn.RemoteAddr()
		p.wrong, _ = remote.(*net.TCPAddr)
		for i, s := range p.streams {
			if s.conn != nil && s.address == refused.address && s.conn.RemoteAddr().String() == remote.String() {
				wrong = append(wrong, s.conn)
				p.streams[i] = dialled{}
			}
		}
	}
	p.mu.Unlock()
	for _, conn := range wrong {
		_ = conn.Close() // it is of no use any more
	}
}

func (p *peer) misdirectedDialOptions(kind int) []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithChainUnaryInterceptor(
			func(
				ctx context.Context,
				method string,
				req, reply any,
				cc *grpc.ClientConn,
				invoke grpc.UnaryInvoker,
				opts ...grpc.CallOption,
			) error {
				return p.checkReached(kind, invoke(ctx, method, req, reply, cc, opts...))
			},
		),
		grpc.WithChainStreamInterceptor(
			func(
				ctx context.Context,
				desc *grpc.StreamDesc,
				cc *grpc.ClientConn,
				method string,
				open grpc.Streamer,
				opts ...grpc.CallOption,
			) (grpc.ClientStream, error) {
				stream, err := open(ctx, desc, cc, method, opts...)
				if err != nil {
					return nil, err
				}
				return &reachedStream{ClientStream: stream, p: p, kind: kind}, nil
			},
		),
	}
}

// reachedStream applies checkReached to the status that ends a stream.
type reachedStream struct {
	grpc.ClientStream
	p    *peer
	kind int
}

func (s *reachedStream) RecvMsg(m any) error {
	return s.p.checkReached(s.kind, s.ClientStream.RecvMsg(m))
}

// open connects to an address. While DNS lags, a name may have the peer's former IP address
// beside its new one, and a dialer takes the first that accepts. So after a connection to the
// wrong node, the IP addresses are tried starting behind that one.
func (p *peer) open(ctx context.Context, address string) (net.Conn, error) {
	p.mu.Lock()
	wrong := p.wrong
	p.mu.Unlock()
	host, port, err := net.SplitHostPort(address)
	if wrong == nil || err != nil {
		return p.t.opts.DialContext(ctx, address)
	}
	ips, err := p.t.lookupHost(ctx, host)
	slices.Sort(ips)
	at := slices.Index(ips, wrong.IP.String())
	if err != nil || at < 0 {
		return p.t.opts.DialContext(ctx, address)
	}
	var errs []error
	for i, ip := range slices.Concat(ips[at+1:], ips[:at+1]) {
		conn, err := p.dialShare(ctx, net.JoinHostPort(ip, port), len(ips)-i)
		if err == nil {
			return conn, nil
		}
		errs = append(errs, err)
	}
	return nil, errors.Join(errs...)
}

// dialShare dials one of several addresses with its share of the time that is left.
func (p *peer) dialShare(ctx context.Context, address string, left int) (net.Conn, error) {
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/time.Duration(left))
		defer cancel()
	}
	return p.t.opts.DialContext(ctx, address)
}
