// SPDX-License-Identifier: Apache-2.0

package node

import (
	"bytes"
	"crypto/rand"
	"crypto/x509"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// withUsage reissues a certificate with the given extended key usages.
func withUsage(t *testing.T, leaf, ca *signer, usages ...x509.ExtKeyUsage) *signer {
	t.Helper()
	template := *leaf.cert
	template.ExtKeyUsage = usages
	der, err := x509.CreateCertificate(rand.Reader, &template, ca.cert, leaf.key.Public(), ca.key)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return &signer{cert, leaf.key}
}

// A certificate is a problem in the status and the log exactly if a peer's handshake rejects it.
func TestCertificate_ReportsRejection(t *testing.T) {
	t.Parallel()
	ca := issue(t, nil, 100, year)
	good := issue(t, ca, 1, year)
	open := func(cert *signer, withCA bool) *Certificate {
		dir, bom := t.TempDir(), []byte("\ufeff")
		files := CertificateFiles{Cert: filepath.Join(dir, "cert"), Key: filepath.Join(dir, "key")}
		writes(t, files.Cert, bom, cert.certPEM())
		writes(t, files.Key, bom, cert.keyPEM(t))
		if withCA {
			files.CA = filepath.Join(dir, "ca")
			writes(t, files.CA, bom, ca.certPEM())
		}
		c, err := OpenCertificate(files, nil)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	peer := open(good, true).Mutual()
	for name, test := range map[string]struct {
		cert       *signer
		node, gate string
	}{
		"no usages":   {cert: good},
		"both usages": {cert: withUsage(t, good, ca, x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth)},
		"other CA":    {cert: issue(t, issue(t, nil, 101, year), 2, year), node: "is not signed by a CA in"},
		"server only": {cert: withUsage(t, good, ca, x509.ExtKeyUsageServerAuth), node: "usage clientAuth,"},
		"client only": {
			cert: withUsage(t, good, ca, x509.ExtKeyUsageClientAuth),
			node: "usage serverAuth,",
			gate: "usage serverAuth,",
		},
	} {
		says := func(text, want string) bool { return strings.Contains(text, want) && (text == "") == (want == "") }
		c := open(test.cert, true)
		_, _, asClient := handshakes(t, c.Mutual(), peer)
		_, _, asServer := handshakes(t, peer, c.Mutual())
		if rejected := asClient != nil || asServer != nil; rejected != (test.node != "") {
			t.Errorf("%s: handshakes: %v, %v", name, asClient, asServer)
		}
		var log bytes.Buffer
		cfg := single(t.TempDir())
		cfg.Certificates = []*Certificate{c}
		(&Node{log: slog.New(slog.NewTextHandler(&log, nil)), cfg: cfg}).reloader().Warn(time.Now())
		if !says(log.String(), test.node) {
			t.Errorf("%s: log %q, want %q", name, log.String(), test.node)
		}
		got := strings.Join(opens(t, cfg).Problems(), "\n")
		if strings.Contains(got, "tls certificate") != (test.node != "") || !strings.Contains(got, test.node) {
			t.Errorf("%s: problems %q, want %q", name, got, test.node)
		}
		if got := strings.Join(open(test.cert, false).Problems(), "\n"); !says(got, test.gate) {
			t.Errorf("%s: problems of a gate %q, want %q", name, got, test.gate)
		}
	}
}
