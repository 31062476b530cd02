// SPDX-License-Identifier: Apache-2.0

// Package dashboard serves the web dashboard on loopback. It queries the cluster with the
// credentials of its caller and renders each panel as HTML, which the page polls.
package dashboard

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"crypto/tls"
	"embed"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"path"
	"strings"
	"time"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/security/auth"
)

//go:embed page panels.html
var files embed.FS

const (
	contentPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
		"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
	maxRequestBytes = 8 << 10
	readTimeout     = 10 * time.Second
)

// Server is a dashboard with its listener.
type Server struct {
	listener net.Listener
	nodes    *nodes
	tls      *tls.Config
	// caller is who the client certificate names. It is zero without one.
	caller auth.Principal
	// token keeps out other users of this host, who can also connect to loopback.
	token string
}

// CheckAddress returns an error unless address is a loopback host with a port.
func CheckAddress(address string) error {
	if host, _, err := net.SplitHostPort(address); err != nil || !isLoopback(host) {
		return fmt.Errorf("%q is not a loopback address with a port, such as 127.0.0.1:7090", address)
	}
	return nil
}

// Listen opens address, which must be on loopback. options say how to reach the cluster, and
// secure is the TLS configuration in them, or nil. The caller must then call Serve or Close.
func Listen(address string, options client.Options, secure *tls.Config) (*Server, error) {
	err := CheckAddress(address)
	if err != nil {
		return nil, err
	}
	host, port, _ := net.SplitHostPort(address)
	if strings.EqualFold(host, "localhost") { // not left to the resolver
		host = "127.0.0.1"
	}
	s := &Server{tls: secure, token: rand.Text(), nodes: &nodes{options: options, clients: map[string]*client.Client{}}}
	if secure != nil && len(secure.Certificates) > 0 {
		s.caller, err = auth.FromCertificate(secure.Certificates[0].Leaf)
		if err != nil {
			return nil, err
		}
	}
	for _, endpoint := range options.Endpoints {
		err = errors.Join(err, s.nodes.add(endpoint))
	}
	if err == nil {
		s.listener, err = net.Listen("tcp", net.JoinHostPort(host, port))
	}
	if err != nil {
		return nil, errors.Join(err, s.nodes.close())
	}
	return s, nil
}

// URL returns the page's address. Its fragment is the access token, which the page sends in a
// header: a cookie would also go to every other port of this host.
func (s *Server) URL() string { return "http://" + s.listener.Addr().String() + "/#" + s.token }

// Serve answers requests until ctx ends, and then closes the listener and all connections.
func (s *Server) Serve(ctx context.Context) error {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /", func(w http.ResponseWriter, r *http.Request) {
		http.ServeFileFS(w, r, files, path.Join("page", r.URL.Path))
	})
	mux.HandleFunc("GET /panels/{name}", s.withToken(s.servePanel))
	mux.HandleFunc("POST /actions/{name}", s.withToken(s.serveAction))
	server := &http.Server{
		Handler:     http.MaxBytesHandler(sameOrigin(mux), maxRequestBytes),
		ReadTimeout: readTimeout,
		IdleTimeout: time.Minute,
		BaseContext: func(net.Listener) context.Context { return ctx },
	}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	err := server.Serve(s.listener)
	if errors.Is(err, http.ErrServerClosed) {
		err = nil
	}
	return errors.Join(err, s.nodes.close())
}

// Close releases a server that is not serving.
func (s *Server) Close() error { return errors.Join(s.listener.Close(), s.nodes.close()) }

func isLoopback(host string) bool {
	ip, err := netip.ParseAddr(host)
	return strings.EqualFold(host, "localhost") || err == nil && ip.IsLoopback()
}

// sameOrigin refuses requests from other origins, and those for other host names (DNS rebinding).
// It accepts any port, because an SSH tunnel may change it.
func sameOrigin(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", contentPolicy)
		w.Header().Set("Cross-Origin-Resource-Policy", "same-origin")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-store")
		switch origin := r.Header.Get("Origin"); {
		case !isLoopback((&url.URL{Host: r.Host}).Hostname()):
			http.Error(w, "the dashboard only answers to localhost and loopback addresses", http.StatusForbidden)
		case origin != "" && origin != "http://"+r.Host:
			http.Error(w, "requests from other origins are refused", http.StatusForbidden)
		default:
			next.ServeHTTP(w, r)
		}
	})
}

func (s *Server) withToken(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+s.token)) != 1 {
			w.Header().Set("WWW-Authenticate", "Bearer")
			http.Error(w, "the access token is missing or outdated: open the whole URL that the command printed",
				http.StatusUnauthorized)
			return
		}
		next(w, r)
	}
}

// may reports whether the caller's certificate allows what role can do. Only the cluster knows
// whether it accepts a certificate without a role.
func (s *Server) may(role auth.Role) bool {
	return s.caller.Role == auth.NoRole || s.caller.Role.Includes(role)
}
