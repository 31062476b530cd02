// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"io"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// selfSigned writes a certificate for a node that has signed itself, and its key, into one file.
func selfSigned(t *testing.T, node string, end time.Time) string {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber:          big.NewInt(1),
		DNSNames:              []string{node},
		NotBefore:             end.Add(-365 * 24 * time.Hour),
		NotAfter:              end,
		IsCA:                  true,
		BasicConstraintsValid: true,
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), node+".pem")
	both := append(pem.EncodeToMemory(&pem.Block{
		Type:  "CERTIFICATE",
		Bytes: cert,
	}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret})...)
	if err := os.WriteFile(path, both, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// The node looks after the certificates of both ports, and does not start if its own has expired.
func TestNodeConfig_Certificates(t *testing.T) {
	now := time.Now()
	good, old, other := selfSigned(t, "n1", now.Add(time.Hour)), selfSigned(t, "n1", now.Add(-time.Hour)), selfSigned(
		t,
		"n2",
		now.Add(time.Hour),
	)
	for _, test := range []struct{ node, gate, want string }{
		{good, good, ""},
		{old, good, "expired on"},
		{good, old, ""}, // gates know each other all the same
		{other, good, `is not valid for the name "n1"`},
	} {
		o := Default()
		o.NodeID, o.Listen, o.Gate.Listen = "n1", "n1:7001", "n1:8080"
		o.TLS = TLS{Cert: test.node, Key: test.node, CA: test.node}
		o.Gate.TLS = GateTLS{Cert: test.gate, Key: test.gate}
		cfg, err := NodeConfig(o, io.Discard)
		switch {
		case test.want != "":
			if err == nil || !strings.Contains(err.Error(), test.want) {
				t.Errorf("%+v: %v", test, err)
			}
		case err != nil:
			t.Error(err)
		case len(cfg.Certificates) != 2 ||
			cfg.Gate.Certificate == nil ||
			cfg.Gate.TLS == nil ||
			cfg.ServerTLS == nil ||
			cfg.ClientTLS == nil:
			t.Errorf("%d certificates are looked after; of the gate: %v", len(cfg.Certificates), cfg.Gate.Certificate)
		}
	}
}
