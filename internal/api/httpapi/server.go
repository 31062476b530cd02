// SPDX-License-Identifier: Apache-2.0

package httpapi

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// maxStall is how long a client may take to send a request, or to read a part of a response.
	maxStall       = 30 * time.Second
	idleTimeout    = 2 * time.Minute
	maxHeaderBytes = 64 << 10
)

// Server serves the API on a node. It speaks HTTP/1.1 only, so a limit on connections also limits
// the requests in progress.
type Server struct {
	// Relay returns a gRPC connection whose calls have the identity of an HTTP connection.
	Relay func(client net.Conn) (*grpc.ClientConn, error)
	// TLS is nil for plaintext.
	TLS *tls.Config
	// Addresses are the node's own, as host:port. Without TLS, their hosts are valid Host headers.
	Addresses []string
	Logger    *slog.Logger
}

// Serve serves l until ctx ends, then closes all connections and waits for their requests.
func (s Server) Serve(ctx context.Context, l net.Listener) error {
	if s.TLS != nil {
		l = tls.NewListener(l, s.TLS)
	}
	var (
		relays sync.Map // from net.Conn to *grpc.ClientConn
		open   sync.WaitGroup
	)
	routes := NewHandler(ownRelay{})
	server := &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if err := s.checkBrowser(r); err != nil {
				writeError(w, err)
				return
			}
			routes.ServeHTTP(stallWriter{w}, r)
			stallWriter{w}.extend() // for the end of a stream
		}),
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			open.Add(1)
			relay, err := s.Relay(c)
			if err != nil {
				s.Logger.Error("cannot serve an HTTP API connection", "error", err)
				_ = c.Close()
				return ctx
			}
			relays.Store(c, relay)
			return context.WithValue(ctx, ownRelay{}, relay)
		},
		ConnState: func(c net.Conn, state http.ConnState) {
			if state == http.StateClosed {
				if relay, ok := relays.LoadAndDelete(c); ok {
					_ = relay.(*grpc.ClientConn).Close()
				}
				open.Done()
			}
		},
		ReadTimeout: maxStall, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeaderBytes,
		ErrorLog: slog.NewLogLogger(s.Logger.Handler(), slog.LevelDebug), // anyone can fail a handshake
	}
	defer open.Wait()
	defer server.Close() //nolint:errcheck // its listener is closed already
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// privateSuffixes end the names that public DNS does not have.
var privateSuffixes = []string{".localhost", ".local", ".internal", ".svc"}

// checkBrowser protects a plaintext listener, where every caller has all rights, from web pages.
// After DNS rebinding a page has the listener's origin, but the Host header has the page's name.
func (s Server) checkBrowser(r *http.Request) error {
	if s.TLS != nil {
		return nil
	}
	// No page is served here, and a browser sends Origin with every method but GET and HEAD.
	if _, fromPage := r.Header["Origin"]; fromPage {
		return status.Error(
			codes.PermissionDenied,
			"permission denied: without TLS, requests from web pages (with an Origin header) are refused",
		)
	}
	host := hostname(r.Host)
	_, err := netip.ParseAddr(host)
	if err == nil || !strings.Contains(host, ".") ||
		slices.ContainsFunc(privateSuffixes, func(suffix string) bool { return strings.HasSuffix(host, suffix) }) ||
		slices.ContainsFunc(s.Addresses, func(own string) bool { return hostname(own) == host }) {
		return nil
	}
	return status.Errorf(codes.PermissionDenied, "permission denied: without TLS, "+
		"the host %.100q is refused to prevent DNS rebinding: use an IP address or the node's advertised name",
		host)
}

func hostname(address string) string { return strings.ToLower((&url.URL{Host: address}).Hostname()) }

// ownRelay makes each call on the relay of its request's connection. It is also that relay's
// context key.
type ownRelay struct{}

func (key ownRelay) Invoke(ctx context.Context, method string, req, reply any, opts ...grpc.CallOption) error {
	return ctx.Value(key).(*grpc.ClientConn).Invoke(ctx, method, req, reply, opts...)
}

func (key ownRelay) NewStream(
	ctx context.Context,
	desc *grpc.StreamDesc,
	method string,
	opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	return ctx.Value(key).(*grpc.ClientConn).NewStream(ctx, desc, method, opts...)
}

// stallWriter fails a write that the client does not read. A timeout for the whole response would
// end watches.
type stallWriter struct{ http.ResponseWriter }

func (w stallWriter) Write(p []byte) (int, error) {
	w.extend()
	return w.ResponseWriter.Write(p)
}

func (w stallWriter) extend() {
	// It fails on a closed connection.
	_ = http.NewResponseController(w.ResponseWriter).SetWriteDeadline(time.Now().Add(maxStall))
}

func (w stallWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
