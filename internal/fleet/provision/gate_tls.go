// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"crypto/x509"
	"fmt"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/input"
)

// The copies of File.GateTLS in a host's directory. No host's own certificate can have these names.
const (
	gateCertFile = "gate.tls-cert"
	gateKeyFile  = "gate.tls-key"
)

// gateTLS has the paths of a certificate that clients see in place of one from the cluster's CA.
type gateTLS struct {
	Cert string `yaml:"cert"`
	Key  string `yaml:"key"`
}

// read returns the files for a host's directory, or none.
func (t gateTLS) read(secrets *secretReader) (map[string]string, error) {
	if t.Cert == "" {
		return nil, nil
	}
	readPEM := func(path string) (string, error) {
		data, err := input.ReadPEM(path)
		return string(data), err
	}
	applied := secrets.applied.GateTLS
	cert, err := secrets.readFile(t.Cert, secrets.installedCopy("", gateCertFile, t.Cert, applied.Cert), readPEM)
	if err != nil {
		return nil, err
	}
	key, err := secrets.readFile(t.Key, secrets.installedCopy("", gateKeyFile, t.Key, applied.Key), readPEM)
	if err != nil {
		return nil, err
	}
	if _, err := input.KeyPair([]byte(cert), []byte(key)); err != nil && !secrets.hostsOnly {
		return nil, fmt.Errorf("%s with the key %s: %w", t.Cert, t.Key, err)
	}
	return map[string]string{gateCertFile: cert, gateKeyFile: key}, nil
}

// gateCertificate returns the certificate of File.GateTLS, or nil.
func (p *Plan) gateCertificate() *x509.Certificate {
	files := p.layout.hosts[0].Files
	keyPair, _ := input.KeyPair([]byte(files[gateCertFile]), []byte(files[gateKeyFile])) // read has checked them
	return keyPair.Leaf
}

// gateName returns the name under which clients can verify the gate at an address.
func (p *Plan) gateName(address string) string {
	cert := p.gateCertificate()
	if cert == nil || cert.VerifyHostname(address) == nil {
		return address
	}
	for _, name := range cert.DNSNames {
		if !strings.Contains(name, "*") {
			return name
		}
	}
	return address
}

// warnOfGateExpiry warns before the certificate of File.GateTLS expires, because no run can renew
// it.
func (p *Plan) warnOfGateExpiry() {
	const soon = 14 * 24 * time.Hour
	cert := p.gateCertificate()
	if cert != nil && time.Until(cert.NotAfter) < soon {
		p.warnf("the certificate of gate_tls is valid only until %s: renew %s",
			cert.NotAfter.Format(time.DateOnly), p.GateTLS.Cert)
	}
}
