// SPDX-License-Identifier: Apache-2.0

package node

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/credentials"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/cluster/discovery"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/security/tlscert"
)

// signer issues certificates.
type signer struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// issue makes a certificate that by has signed, nil: itself.
func issue(t *testing.T, by *signer, serial int64, end time.Duration) *signer {
	t.Helper()
	return issueFrom(t, by, serial, -365*24*time.Hour, end)
}

func issueFrom(t *testing.T, by *signer, serial int64, begin, end time.Duration) *signer {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber:          big.NewInt(serial),
		Subject:               pkix.Name{SerialNumber: big.NewInt(serial).String()},
		DNSNames:              []string{"n1"},
		NotBefore:             time.Now().Add(begin),
		NotAfter:              time.Now().Add(end),
		IsCA:                  by == nil,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
	}
	if by == nil {
		by = &signer{template, key}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, by.cert, key.Public(), by.key)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return &signer{cert, key}
}

func (s *signer) certPEM() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.cert.Raw})
}

func (s *signer) keyPEM(t *testing.T) []byte {
	t.Helper()
	der, err := x509.MarshalPKCS8PrivateKey(s.key)
	if err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
}

func writes(t *testing.T, path string, content ...[]byte) {
	t.Helper()
	if err := os.WriteFile(path, bytes.Join(content, nil), 0o600); err != nil {
		t.Fatal(err)
	}
}

const year = 365 * 24 * time.Hour

// handshakes connects two nodes and returns the serial numbers of the certificates that the client
// and the server have seen.
func handshakes(t *testing.T, client, server credentials.TransportCredentials) (byClient, byServer int64, err error) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	type end struct {
		serial int64
		err    error
	}
	shake := func(do func(net.Conn) (net.Conn, credentials.AuthInfo, error), conn net.Conn) end {
		defer func() { _ = conn.Close() }()
		secure, info, err := do(conn)
		if err != nil {
			return end{err: err}
		}
		// With TLS 1.3 a client learns only afterwards that it was refused.
		if _, err := secure.Write([]byte{1}); err != nil {
			return end{err: err}
		}
		if _, err := secure.Read(make([]byte, 1)); err != nil {
			return end{err: err}
		}
		return end{serial: info.(credentials.TLSInfo).State.PeerCertificates[0].SerialNumber.Int64()}
	}
	served := make(chan end, 1)
	go func() {
		conn, err := l.Accept()
		if err != nil {
			served <- end{err: err}
			return
		}
		served <- shake(server.ServerHandshake, conn)
	}()
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	c := shake(func(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
		return client.ClientHandshake(t.Context(), "n1", conn)
	}, conn)
	s := <-served
	return c.serial, s.serial, errors.Join(c.err, s.err)
}

// renewableFiles writes a CA and a first certificate, and issues a second one to renew it with.
func renewableFiles(t *testing.T) (files CertificateFiles, ca, first, second *signer) {
	t.Helper()
	dir := t.TempDir()
	files = CertificateFiles{
		Cert: filepath.Join(dir, "cert"),
		Key:  filepath.Join(dir, "key"),
		CA:   filepath.Join(dir, "ca"),
	}
	ca = issue(t, nil, 100, year)
	first, second = issue(t, ca, 1, year), issue(t, ca, 2, year)
	writes(t, files.Cert, first.certPEM())
	writes(t, files.Key, first.keyPEM(t))
	writes(t, files.CA, ca.certPEM())
	return files, ca, first, second
}

// The HTTP API's listener presents a renewed certificate without a restart.
func TestCertificate_IsRenewedForTheAPI(t *testing.T) {
	t.Parallel()
	files, ca, first, second := renewableFiles(t)
	c, err := OpenCertificate(files, nil)
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.Listener = tls.NewListener(server.Listener, c.loaded.MutualHTTP())
	server.Start()
	defer server.Close()

	writes(t, files.Cert, second.certPEM())
	writes(t, files.Key, second.keyPEM(t))
	tlscert.NewReloader([]*tlscert.Certificate{c.loaded}, func() {}, slog.New(slog.DiscardHandler)).Reload()

	roots := x509.NewCertPool()
	roots.AddCert(ca.cert)
	client := tls.Certificate{Certificate: [][]byte{first.cert.Raw}, PrivateKey: first.key}
	conn, err := tls.Dial("tcp", server.Listener.Addr().String(), &tls.Config{
		RootCAs:      roots,
		ServerName:   "n1",
		Certificates: []tls.Certificate{client},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if got := conn.ConnectionState().PeerCertificates[0].SerialNumber.Int64(); got != 2 {
		t.Errorf("the listener presents certificate %d, want 2", got)
	}
}

// New files are used without a restart, for both sides of a connection and for the authorities;
// what does not fit is not.
func TestCertificate_IsRenewed(t *testing.T) {
	t.Parallel()
	files, ca, _, second := renewableFiles(t)
	forbidden := errors.New("not this one")
	c, err := OpenCertificate(files, func(leaf *x509.Certificate) error {
		if leaf.SerialNumber.Int64() == 66 {
			return forbidden
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	var said bytes.Buffer
	n := &Node{
		cfg:       Config{Certificates: []*Certificate{c}},
		log:       slog.New(slog.NewTextHandler(&said, nil)),
		discovery: &discovery.Discovery{GreetDue: make(chan struct{}, 1)},
	}
	reloader := n.reloader()
	uses := func(want int64) {
		t.Helper()
		reloader.Reload()
		reloader.Reload()
		if a, b, err := handshakes(t, c.Mutual(), c.Mutual()); err != nil || a != want || b != want {
			t.Fatalf("the client has seen certificate %d, the server %d, %v; want %d", a, b, err, want)
		}
	}
	uses(1)
	for name, damage := range map[string]func(){
		"without its key": func() { writes(t, files.Cert, second.certPEM()) },
		"empty":           func() { writes(t, files.Cert) },
		"gone":            func() { _ = os.Remove(files.Cert) },
		"refused": func() {
			other := issue(t, ca, 66, year)
			writes(t, files.Cert, other.certPEM())
			writes(t, files.Key, other.keyPEM(t))
		},
		"not valid yet": func() {
			other := issueFrom(t, ca, 68, time.Hour, year)
			writes(t, files.Cert, other.certPEM())
			writes(t, files.Key, other.keyPEM(t))
		},
		"expired": func() {
			other := issue(t, ca, 67, -time.Hour)
			writes(t, files.Cert, other.certPEM())
			writes(t, files.Key, other.keyPEM(t))
		},
	} {
		said.Reset()
		damage()
		uses(1)
		if got := strings.Count(said.String(), "the previous one stays in use"); got != 1 {
			t.Errorf("%s: it is said %d times: %s", name, got, said.String())
		}
	}
	writes(t, files.Cert, second.certPEM())
	writes(t, files.Key, second.keyPEM(t))
	uses(2)
	if len(n.discovery.GreetDue) != 1 {
		t.Error("the other nodes are not told")
	}

	// A new authority beside the old one: both are believed.
	next := issue(t, nil, 101, year)
	dir := t.TempDir()
	otherFiles := CertificateFiles{
		Cert: filepath.Join(dir, "cert3"),
		Key:  filepath.Join(dir, "key3"),
		CA:   filepath.Join(dir, "both"),
	}
	third := issue(t, next, 3, year)
	writes(t, otherFiles.Cert, third.certPEM())
	writes(t, otherFiles.Key, third.keyPEM(t))
	writes(t, otherFiles.CA, ca.certPEM(), next.certPEM())
	other, err := OpenCertificate(otherFiles, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := handshakes(t, other.Mutual(), c.Mutual()); err == nil {
		t.Fatal("an authority is believed that nobody has named")
	}
	writes(t, files.CA, ca.certPEM(), next.certPEM())
	reloader.Reload()
	for _, ends := range [][2]*Certificate{{c, other}, {other, c}} {
		if _, _, err := handshakes(t, ends[0].Mutual(), ends[1].Mutual()); err != nil {
			t.Fatal(err)
		}
	}
}

// One that has ended is refused at the start, one that ends soon is a problem that people see. So
// it is with who has signed it.
func TestCertificate_Ends(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	files := CertificateFiles{
		Cert: filepath.Join(dir, "cert"),
		Key:  filepath.Join(dir, "key"),
		CA:   filepath.Join(dir, "ca"),
	}
	const day = 24 * time.Hour
	for _, test := range []struct {
		ca, cert       time.Duration
		refused, warns bool
	}{
		{ca: year, cert: 8 * day},
		{ca: year, cert: 6 * day, warns: true},
		{ca: 6 * day, cert: year, warns: true},
		{ca: year, cert: -time.Minute, refused: true},
		{ca: -time.Minute, cert: year, refused: true},
	} {
		ca := issue(t, nil, 100, test.ca)
		cert := issue(t, ca, 1, test.cert)
		writes(t, files.Cert, cert.certPEM())
		writes(t, files.Key, cert.keyPEM(t))
		writes(t, files.CA, ca.certPEM())
		c, err := OpenCertificate(files, nil)
		if test.refused {
			if !errors.Is(err, hastate.ErrInvalid) || !strings.Contains(err.Error(), "CA expired on") {
				t.Errorf("%+v: %v", test, err)
			}
			gate := files
			gate.EvenExpired = true
			if _, err := OpenCertificate(gate, nil); err != nil {
				t.Errorf("%+v: for a gate: %v", test, err)
			}
			continue
		}
		if err != nil {
			t.Errorf("%+v: %v", test, err)
			continue
		}
		cfg := single(t.TempDir())
		cfg.Certificates = []*Certificate{c}
		n := opens(t, cfg)
		if got := strings.Join(n.Problems(), "; "); strings.Contains(got, files.Cert) != test.warns {
			t.Errorf("%+v: problems %q", test, got)
		}
	}
}

// TestCertificate_EndsSoon: that is in the log once a day, and in the metrics, also if the gate has
// the same file.
func TestCertificate_EndsSoon(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	files := CertificateFiles{Cert: filepath.Join(dir, "cert"), Key: filepath.Join(dir, "key")}
	soon := issue(t, nil, 1, time.Hour)
	writes(t, files.Cert, soon.certPEM())
	writes(t, files.Key, soon.keyPEM(t))
	c, err := OpenCertificate(files, nil)
	if err != nil {
		t.Fatal(err)
	}
	var said bytes.Buffer
	n := &Node{log: slog.New(slog.NewTextHandler(&said, nil)), cfg: Config{Certificates: []*Certificate{c}}}
	now, reloader := time.Now(), n.reloader()
	for _, after := range []time.Duration{0, time.Minute, tlscert.WarnEvery, tlscert.WarnEvery + time.Minute} {
		reloader.Warn(now.Add(after))
	}
	if text := said.String(); strings.Count(text, " expires on ") != 1 || strings.Count(text, " has expired on ") != 1 {
		t.Errorf("the log says %s", text)
	}
	cfg := single(t.TempDir())
	cfg.Certificates = []*Certificate{c, c}
	shown := httptest.NewRecorder()
	opens(t, cfg).httpServer.Handler.ServeHTTP(shown, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	want := fmt.Sprintf("hastate_certificate_expires_seconds{file=%q} %v\n",
		files.Cert, float64(soon.cert.NotAfter.Unix()))
	if !strings.Contains(shown.Body.String(), want) {
		t.Errorf("the metrics lack %s", want)
	}
}

// A certificate is a warning from 30 days ahead, and a problem from 7. The gate has the same file.
func TestCertificate_IsNamedOnceBeforeItEnds(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	for _, want := range []struct {
		left               time.Duration
		warnings, problems int
	}{{31 * day, 0, 0}, {29 * day, 1, 0}, {6 * day, 0, 1}} {
		dir := t.TempDir()
		files := CertificateFiles{Cert: filepath.Join(dir, "cert"), Key: filepath.Join(dir, "key")}
		cert := issueFrom(t, nil, 1, -300*day, want.left)
		writes(t, files.Cert, cert.certPEM())
		writes(t, files.Key, cert.keyPEM(t))
		c, err := OpenCertificate(files, nil)
		if err != nil {
			t.Fatal(err)
		}
		cfg := single(t.TempDir())
		cfg.Certificates = []*Certificate{c, c}
		n := opens(t, cfg)
		warnings := strings.Join(holders{n}.Drains().GetWarnings(), "\n")
		problems := strings.Join(n.Problems(), "\n")
		if strings.Count(warnings, files.Cert) != want.warnings ||
			strings.Count(problems, files.Cert) != want.problems {
			t.Errorf("with %v left, got the warnings %q and the problems %q", want.left, warnings, problems)
		}
	}
}

// The gate shows its clients the new certificate, and other gates are told its hash.
func TestCertificate_OfTheGate(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	files := CertificateFiles{Cert: filepath.Join(dir, "cert"), Key: filepath.Join(dir, "key")}
	first, second := issue(t, nil, 1, year), issue(t, nil, 2, year)
	writes(t, files.Cert, first.certPEM())
	writes(t, files.Key, first.keyPEM(t))
	c, err := OpenCertificate(files, nil)
	if err != nil {
		t.Fatal(err)
	}
	cfg := single(t.TempDir())
	cfg.Certificates = []*Certificate{c}
	cfg.Gate = GateConfig{
		Listen:      "127.0.0.1:0",
		Certificate: c,
		TLS:         c.Serving(), Limits: proxy.DefaultLimits,
	}
	n := opens(t, cfg)
	served := make(chan error, 1)
	go func() { served <- n.gate.Run(t.Context(), n.gateListener) }()
	t.Cleanup(func() { <-served })
	shows := func(want *signer, protocols ...string) {
		t.Helper()
		//nolint:gosec // it is compared below
		conn, err := tls.Dial("tcp", n.GateAddress(), &tls.Config{InsecureSkipVerify: true, NextProtos: protocols})
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = conn.Close() }()
		state := conn.ConnectionState()
		if !state.PeerCertificates[0].Equal(want.cert) || state.NegotiatedProtocol != protocols[0] {
			t.Errorf("certificate %v with %q", state.PeerCertificates[0].SerialNumber, state.NegotiatedProtocol)
		}
		sum := sha256.Sum256(want.cert.Raw)
		if !bytes.Equal(n.helloToMember().GetGate().GetCertificateSha256(), sum[:]) {
			t.Error("the hash is of another certificate")
		}
	}
	shows(first, "h2")
	writes(t, files.Cert, second.certPEM())
	writes(t, files.Key, second.keyPEM(t))
	n.reloader().Reload()
	shows(second, "h2", "http/1.1")
	shows(second, "http/1.1", "h2") // as Node.js offers them
}
