// SPDX-License-Identifier: Apache-2.0

// Package tlscert loads TLS certificates from files, reloads them, and reports why peers would
// reject them.
package tlscert

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/credentials"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
)

// endsSoon is how long before its end a certificate is a problem; one that lives for less than four
// times as long, in the last quarter of its life.
const endsSoon = 7 * 24 * time.Hour

// Files is node.CertificateFiles.
type Files struct {
	Cert        string
	Key         string
	CA          string
	EvenExpired bool
}

// Certificate is the content of its files when they were last valid.
type Certificate struct {
	files Files
	check func(leaf *x509.Certificate) error
	now   atomic.Pointer[credential]
	// unloadable is why the files cannot be reloaded, as a string.
	unloadable atomic.Value
	clientOnly bool
}

// credential is what was read at one time. It never changes.
type credential struct {
	cert       []byte
	key        []byte
	ca         []byte
	pair       tls.Certificate
	mutual     credentials.TransportCredentials
	serving    *tls.Config
	mutualHTTP *tls.Config
	// until is when others cease to accept it.
	until time.Time
	// rejection is why peers with the same CA file reject the certificate; empty if they accept it.
	rejection string
}

// Open reads the files for the first time; see node.OpenCertificate.
func Open(files Files, check func(leaf *x509.Certificate) error) (*Certificate, error) {
	return open(&Certificate{files: files, check: check})
}

// OpenClient is Open for a certificate that never serves, and so needs no serverAuth.
func OpenClient(files Files, check func(leaf *x509.Certificate) error) (*Certificate, error) {
	return open(&Certificate{files: files, check: check, clientOnly: true})
}

func open(c *Certificate) (*Certificate, error) {
	c.now.Store(&credential{})
	if _, err := c.renew(); err != nil {
		return nil, fmt.Errorf("%w: %w", hastate.ErrInvalid, err)
	}
	return c, nil
}

// renew reads the files again and reports whether there is something new in them. After an error
// all is as it was.
func (c *Certificate) renew() (bool, error) {
	next := &credential{}
	for _, f := range []struct {
		name    string
		content *[]byte
	}{{c.files.Cert, &next.cert}, {c.files.Key, &next.key}, {c.files.CA, &next.ca}} {
		if f.name == "" {
			continue
		}
		var err error
		*f.content, err = input.ReadPEM(f.name)
		if err != nil {
			return false, fmt.Errorf("load tls certificate: %w", err)
		}
	}
	now := c.now.Load()
	if bytes.Equal(next.cert, now.cert) && bytes.Equal(next.key, now.key) && bytes.Equal(next.ca, now.ca) {
		return false, nil
	}
	if err := next.parse(c.files, c.clientOnly); err != nil {
		return false, err
	}
	if c.check != nil {
		if err := c.check(next.pair.Leaf); err != nil {
			return false, err
		}
	}
	c.now.Store(next)
	return true, nil
}

// parse makes of the contents what connections need.
func (c *credential) parse(files Files, clientOnly bool) error {
	var err error
	c.pair, err = input.KeyPair(c.cert, c.key)
	if err != nil {
		return fmt.Errorf("tls certificate %s with the key %s: %w", files.Cert, files.Key, err)
	}
	roots := x509.NewCertPool()
	if files.CA != "" && !roots.AppendCertsFromPEM(c.ca) {
		return fmt.Errorf("tls CA file %s contains no PEM certificate", files.CA)
	}
	now := time.Now()
	if begin := c.pair.Leaf.NotBefore; now.Before(begin) {
		return fmt.Errorf("tls certificate %s is not valid before %s", files.Cert, begin.UTC().Format(time.RFC3339))
	}
	c.until = validUntil(c.pair, roots, now)
	if !now.Before(c.until) && !files.EvenExpired {
		return fmt.Errorf("tls certificate %s or its CA expired on %s: issue a new one",
			files.Cert, c.until.UTC().Format(time.RFC3339))
	}
	c.rejection = rejection(files, clientOnly, c.pair, roots, now)
	own := []tls.Certificate{c.pair}
	mutual := &tls.Config{
		Certificates: own,
		RootCAs:      roots,
		ClientCAs:    roots,
		ClientAuth:   tls.RequireAndVerifyClientCert,
		MinVersion:   tls.VersionTLS13,
	}
	c.mutual = credentials.NewTLS(mutual)
	c.mutualHTTP = mutual.Clone()
	c.mutualHTTP.NextProtos = []string{"http/1.1"}
	c.mutualHTTP.SessionTicketsDisabled = true
	c.serving = &tls.Config{Certificates: own, MinVersion: tls.VersionTLS12, NextProtos: []string{"h2", "http/1.1"}}
	return nil
}

// intermediates returns the certificates that follow the leaf in its file.
func intermediates(pair tls.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, der := range pair.Certificate[1:] {
		if cert, err := x509.ParseCertificate(der); err == nil {
			pool.AddCert(cert)
		}
	}
	return pool
}

// rejection says why a peer that trusts roots would reject the certificate, or returns "". It is
// no reason to refuse to start: during a CA rotation the peers may have another CA file.
func rejection(files Files, clientOnly bool, pair tls.Certificate, roots *x509.CertPool, now time.Time) string {
	needed := map[string]x509.ExtKeyUsage{"serverAuth": x509.ExtKeyUsageServerAuth}
	if files.CA == "" { // the gate's: only a server, and its clients have their own CAs
		roots = x509.NewCertPool()
		roots.AddCert(pair.Leaf)
	} else {
		needed["clientAuth"] = x509.ExtKeyUsageClientAuth
	}
	if clientOnly {
		delete(needed, "serverAuth")
	}
	verify := func(usage x509.ExtKeyUsage) error {
		_, err := pair.Leaf.Verify(x509.VerifyOptions{
			Roots:         roots,
			Intermediates: intermediates(pair),
			KeyUsages:     []x509.ExtKeyUsage{usage},
			CurrentTime:   now,
		})
		return err
	}
	if err := verify(x509.ExtKeyUsageAny); err != nil {
		var invalid x509.CertificateInvalidError
		if files.CA == "" ||
			errors.As(err, &invalid) && invalid.Reason == x509.Expired && !now.Before(validUntil(pair, roots, now)) {
			return "" // reported as expired
		}
		return fmt.Sprintf(
			"tls certificate %s is not signed by a CA in %s, so peers that use this CA file reject it (%v): "+
				"issue it from that CA, add missing intermediate certificates to it, or fix the CA file, "+
				"before any node restarts",
			files.Cert,
			files.CA, err,
		)
	}
	var missing []string
	for _, name := range slices.Sorted(maps.Keys(needed)) {
		if verify(needed[name]) != nil {
			missing = append(missing, name)
		}
	}
	if len(missing) == 0 {
		return ""
	}
	return fmt.Sprintf("tls certificate %s or its CA lacks the extended key usage %s, so peers reject it: "+
		"issue one with extendedKeyUsage=%s",
		files.Cert, strings.Join(missing, " and "), strings.Join(slices.Sorted(maps.Keys(needed)), ","))
}

// validUntil is the end of a certificate, or of an authority that it depends on, if that comes
// before.
func validUntil(pair tls.Certificate, roots *x509.CertPool, now time.Time) time.Time {
	how := x509.VerifyOptions{
		Roots:         roots,
		Intermediates: intermediates(pair),
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
		CurrentTime:   now,
	}
	chains, err := pair.Leaf.Verify(how)
	if err != nil { // when did it end?
		how.CurrentTime = pair.Leaf.NotBefore
		chains, err = pair.Leaf.Verify(how)
	}
	if err != nil {
		return pair.Leaf.NotAfter // others may know who has signed it
	}
	return lastExpiry(chains)
}

// lastExpiry is when the last of the chains stops being valid.
func lastExpiry(chains [][]*x509.Certificate) time.Time {
	var last time.Time
	for _, chain := range chains {
		first := slices.MinFunc(chain, func(a, b *x509.Certificate) int {
			return a.NotAfter.Compare(b.NotAfter)
		}).NotAfter
		if first.After(last) {
			last = first
		}
	}
	return last
}

// Name returns the name of the certificate's file, without its directory.
func (c *Certificate) Name() string { return filepath.Base(c.files.Cert) }

// Problems lists why peers reject the certificate at that time, or soon will.
func (c *Certificate) Problems(now time.Time) []string {
	cred := c.now.Load()
	unloadable, _ := c.unloadable.Load().(string)
	return slices.DeleteFunc([]string{
		cred.rejection, c.expiry(cred, now), unloadable,
	}, func(s string) bool { return s == "" })
}

// expiry says that a certificate expires soon or has expired, or returns "".
func (c *Certificate) expiry(cred *credential, now time.Time) string {
	life := cred.pair.Leaf.NotAfter.Sub(cred.pair.Leaf.NotBefore)
	if cred.until.Sub(now) >= min(endsSoon, life/4) {
		return ""
	}
	expires := "expires"
	if !now.Before(cred.until) {
		expires = "has expired"
	}
	return fmt.Sprintf("tls certificate %s or its CA %s on %s, after which new connections fail: "+
		"replace the file (it is reloaded without a restart)",
		c.files.Cert, expires, cred.until.UTC().Format(time.RFC3339))
}

// Sum is the SHA-256 of the certificate.
func (c *Certificate) Sum() []byte {
	sum := sha256.Sum256(c.now.Load().pair.Certificate[0])
	return sum[:]
}

// Expiry returns the certificate's file, and when it or its CA expires.
func (c *Certificate) Expiry() (file string, at time.Time) { return c.files.Cert, c.now.Load().until }

// Mutual are credentials with which both sides show a certificate that CA has signed.
func (c *Certificate) Mutual() credentials.TransportCredentials { return renewed{c} }

// Serving is for an HTTP server that asks its clients for no certificate.
//
// Clients that list HTTP/1.1 before HTTP/2, as Node.js and httpx do, get HTTP/1.1. A gate that
// reloads ends an HTTP/2 connection with GOAWAY, and Node.js fails a request that crosses that
// frame.
func (c *Certificate) Serving() *tls.Config {
	first := c.now.Load().serving.Clone()
	first.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		config := c.now.Load().serving
		if len(hello.SupportedProtos) > 1 && hello.SupportedProtos[0] == "http/1.1" {
			config = config.Clone()
			config.NextProtos = []string{"http/1.1"}
		}
		return config, nil
	}
	return first
}

// MutualHTTP is Mutual for an HTTP/1.1 server.
func (c *Certificate) MutualHTTP() *tls.Config {
	first := c.now.Load().mutualHTTP.Clone()
	first.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return c.now.Load().mutualHTTP, nil }
	return first
}

// renewed uses for each connection what is newest.
type renewed struct{ c *Certificate }

func (r renewed) ClientHandshake(
	ctx context.Context,
	authority string,
	conn net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	return r.c.now.Load().mutual.ClientHandshake(ctx, authority, conn) //nolint:wrapcheck // gRPC compares it
}

func (r renewed) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return r.c.now.Load().mutual.ServerHandshake(conn) //nolint:wrapcheck // gRPC compares it
}

func (r renewed) Info() credentials.ProtocolInfo { return r.c.now.Load().mutual.Info() }

func (r renewed) Clone() credentials.TransportCredentials { return r }

func (r renewed) OverrideServerName(string) error {
	return errors.New("the TLS server name cannot be overridden: it is the node ID or the host name")
}

// MutualLeaf returns the current certificate if it is for mutual TLS, or else nil.
func (c *Certificate) MutualLeaf() *x509.Certificate {
	if c.files.CA == "" {
		return nil
	}
	return c.now.Load().pair.Leaf
}
