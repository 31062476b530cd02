// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
)

// TLS is what a server is spoken to with that shows a certificate. caFile has who signed it, or the
// certificate itself if that is the only one to be trusted, PEM; empty: the system's authorities.
// It is read again for each connection, so that a certificate can be renewed. name is the one that
// the certificate has to be for; host is in its place if it is empty. The error matches
// hastate.ErrInvalid.
func TLS(caFile, name, host string) (*tls.Config, error) {
	c := &tls.Config{ServerName: name, MinVersion: tls.VersionTLS12}
	if caFile == "" {
		return c, nil
	}
	a := &authorities{file: caFile}
	if err := a.read(); err != nil {
		return nil, fmt.Errorf("%w: %w", hastate.ErrInvalid, err)
	}
	c.InsecureSkipVerify = true // VerifyConnection does what is skipped, with the newest authorities
	c.VerifyConnection = func(s tls.ConnectionState) error {
		// An address is not sent to the server, and is not in s.
		return a.verify(s.PeerCertificates, cmp.Or(s.ServerName, name, host))
	}
	return c, nil
}

// authorities are the certificates of a PEM file.
type authorities struct {
	file string
	// last are the newest that were read: a file that is being written may be empty.
	last atomic.Pointer[x509.CertPool]
}

func (a *authorities) read() error {
	pem, err := input.ReadPEM(a.file)
	if err != nil {
		return fmt.Errorf("read the model server's CA file: %w", err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return fmt.Errorf("%s has no certificate in PEM format", a.file)
	}
	a.last.Store(pool)
	return nil
}

// verify is what crypto/tls does with the certificates of a server.
func (a *authorities) verify(shown []*x509.Certificate, name string) error {
	if len(shown) == 0 || name == "" {
		return errors.New("the server presented no certificate, or no server name is set to verify it against")
	}
	_ = a.read() // those before it do as well
	between := x509.NewCertPool()
	for _, cert := range shown[1:] {
		between.AddCert(cert)
	}
	_, err := shown[0].Verify(x509.VerifyOptions{Roots: a.last.Load(), Intermediates: between, DNSName: name})
	return err
}
