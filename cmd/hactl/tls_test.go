// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"io"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// newCertificate writes a self-signed certificate for this machine, which ends after some time.
func newCertificate(
	t *testing.T,
	dir, name string,
	end time.Duration,
) (certFile, keyFile string, pair tls.Certificate) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(end),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	certPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	keyPEM := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
	certFile, keyFile = filepath.Join(dir, name+".pem"), filepath.Join(dir, name+"-key.pem")
	for file, content := range map[string][]byte{certFile: certPEM, keyFile: keyPEM} {
		if err := os.WriteFile(file, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if pair, err = tls.X509KeyPair(certPEM, keyPEM); err != nil {
		t.Fatal(err)
	}
	return certFile, keyFile, pair
}

// wantsTLS is for a server that shows a certificate, and takes that of one client.
func wantsTLS(t *testing.T, server, client tls.Certificate) grpc.ServerOption {
	t.Helper()
	leaf, err := x509.ParseCertificate(client.Certificate[0])
	if err != nil {
		t.Fatal(err)
	}
	clients := x509.NewCertPool()
	clients.AddCert(leaf)
	return grpc.Creds(credentials.NewTLS(&tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{server},
		ClientAuth:   tls.RequireAndVerifyClientCert,
		ClientCAs:    clients,
	}))
}

func TestTLS(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca, _, server := newCertificate(t, dir, "server", time.Hour)
	cert, key, own := newCertificate(t, dir, "own", time.Hour)
	other, otherKey, _ := newCertificate(t, dir, "other", time.Hour)
	addr := newFakeNode().serve(t, wantsTLS(t, server, own))
	for _, tc := range []struct {
		name string
		args []string
		want int
	}{
		{"Own", []string{"--tls-ca", ca, "--tls-cert", cert, "--tls-key", key}, exitOK},
		{
			"WrongCA",
			[]string{"--tls-ca", other, "--tls-cert", cert, "--tls-key", key, "--timeout", "200ms"},
			exitFailed,
		},
		{
			"UnknownClient",
			[]string{"--tls-ca", ca, "--tls-cert", other, "--tls-key", otherKey, "--timeout", "200ms"},
			exitFailed,
		},
		{"NoClient", []string{"--tls-ca", ca, "--timeout", "200ms"}, exitFailed},
		{"Plaintext", []string{"--timeout", "200ms"}, exitFailed},
		{"KeyOnly", []string{"--tls-key", key}, exitUsage},
	} {
		t.Run(tc.name, func(t *testing.T) {
			args := append([]string{"status", "--endpoints", addr}, tc.args...)
			if code, _, stderr := runHere(t, strings.NewReader(""), args...); code != tc.want {
				t.Errorf("exit code %d, want %d: %s", code, tc.want, stderr)
			}
		})
	}
}

// TestTLS_SaysWhy: hactl need not try for ten seconds what cannot work, and its user learns which
// file is wrong.
func TestTLS_SaysWhy(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca, _, server := newCertificate(t, dir, "server", time.Hour)
	oldCA, _, expired := newCertificate(t, dir, "expired", -time.Minute)
	cert, key, own := newCertificate(t, dir, "own", time.Hour)
	other, _, _ := newCertificate(t, dir, "other", time.Hour)
	plain, secure, old := newFakeNode().serve(t), newFakeNode().serve(
		t,
		wantsTLS(t, server, own),
	), newFakeNode().serve(t, wantsTLS(t, expired, own))
	var running sync.WaitGroup
	for _, c := range []struct {
		addr string
		args []string
		says string
	}{
		{secure, nil, " wants TLS\nnext: give --tls-ca, "},
		{secure, []string{"--tls-ca", ca}, " refuses the certificate of hactl: "},
		{
			secure,
			[]string{"--tls-ca", other, "--tls-cert", cert, "--tls-key", key},
			" that fails verification against --tls-ca: ",
		},
		{
			plain,
			[]string{"--tls-ca", ca, "--tls-cert", cert, "--tls-key", key},
			" has no TLS\nnext: omit the TLS flags",
		},
		{old, []string{"--tls-ca", oldCA, "--tls-cert", cert, "--tls-key", key}, "has expired or is not yet valid"},
	} {
		running.Go(func() {
			var errs bytes.Buffer
			// With more time than the test has: it ends by itself.
			code := run(
				t.Context(),
				append([]string{"status", "--timeout", "1h", "--endpoints", c.addr}, c.args...),
				strings.NewReader(""),
				io.Discard,
				&errs,
			)
			if code != exitFailed || !strings.Contains(errs.String(), c.says) {
				t.Errorf("%v: exit code %d, %s", c.args, code, errs.String())
			}
		})
	}
	running.Wait()
}
