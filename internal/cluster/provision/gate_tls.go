// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/input"
)

// The copies of File.GateTLS in a host's directory. No host's own certificate can have these names.
const gateCertFile, gateKeyFile = "gate.tls-cert", "gate.tls-key"

// gateTLS are the files with the certificate that clients see, in place of one from the cluster's
// CA.
type gateTLS struct {
	Cert string `yaml:"cert"`
	Key  string `yaml:"key"`
}

// read returns the files for a host's directory, or none.
func (t gateTLS) read(dir string) (map[string]string, error) {
	if t.Cert == "" {
		return nil, nil
	}
	cert, err := input.ReadPEM(userPath(dir, t.Cert))
	key, keyErr := input.ReadPEM(userPath(dir, t.Key))
	if err = cmp.Or(err, keyErr); err != nil {
		return nil, err
	}
	if _, err := input.KeyPair(cert, key); err != nil {
		return nil, fmt.Errorf("%s with the key %s: %w", t.Cert, t.Key, err)
	}
	return map[string]string{gateCertFile: string(cert), gateKeyFile: string(key)}, nil
}

// gateCertificate returns the certificate of File.GateTLS, or nil.
func (p *Plan) gateCertificate() *x509.Certificate {
	files := p.layout.hosts[0].Files
	pair, _ := input.KeyPair([]byte(files[gateCertFile]), []byte(files[gateKeyFile])) // read has checked them
	return pair.Leaf
}

// gateName returns the name under which clients can verify the gate at an address.
func (p *Plan) gateName(address string) string {
	if cert := p.gateCertificate(); cert != nil && cert.VerifyHostname(address) != nil {
		i := slices.IndexFunc(cert.DNSNames, func(name string) bool { return !strings.Contains(name, "*") })
		if i >= 0 {
			return cert.DNSNames[i]
		}
	}
	return address
}

// warnOfGateExpiry warns, because no run can renew that certificate.
func (p *Plan) warnOfGateExpiry() {
	const soon = 14 * 24 * time.Hour
	if cert := p.gateCertificate(); cert != nil && time.Until(cert.NotAfter) < soon {
		p.Warnings = append(p.Warnings, fmt.Sprintf("the certificate of gate_tls is valid only until %s: renew %s",
			cert.NotAfter.Format(time.DateOnly), p.GateTLS.Cert))
	}
}
