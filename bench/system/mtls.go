// SPDX-License-Identifier: Apache-2.0

package system

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
)

// Security is how a cluster's connections are secured. It ends the system's name.
type Security string

const (
	// Plaintext has no TLS.
	Plaintext Security = ""
	// MutualTLS uses certificates without roles.
	MutualTLS Security = "-mtls"
	// Roles is mutual TLS with enforced roles, and clients that are limited to one group.
	Roles Security = "-roles"
)

// certificates are the files of one identity.
type certificates struct{ ca, cert, key string }

// issue creates a certificate in dir, and a CA if there is none.
func (s Security) issue(dir, name string, role auth.Role) (certificates, error) {
	c := certificates{filepath.Join(dir, "ca.pem"), filepath.Join(dir, name+".pem"), filepath.Join(dir, name+".key")}
	if _, err := pki.Init(dir, 24*time.Hour); err != nil && !errors.Is(err, hastate.ErrAlreadyExists) {
		return c, err
	}
	request := pki.Request{Name: name, Role: role, ValidFor: 24 * time.Hour}
	if role == auth.App {
		request.Groups = []string{hastate.DefaultGroup}
	}
	if _, err := pki.Issue(dir, request); err != nil || s == Roles {
		return c, err
	}
	return c, c.removeRole(filepath.Join(dir, "ca.key"))
}

// removeRole signs the certificate again without its URIs.
func (c certificates) removeRole(caKey string) error {
	ca, caErr := tls.LoadX509KeyPair(c.ca, caKey)
	own, err := tls.LoadX509KeyPair(c.cert, c.key)
	if err := errors.Join(caErr, err); err != nil {
		return err
	}
	own.Leaf.URIs = nil
	der, err := x509.CreateCertificate(rand.Reader, own.Leaf, ca.Leaf, own.Leaf.PublicKey, ca.PrivateKey)
	if err != nil {
		return err
	}
	return os.WriteFile(c.cert, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600)
}

// client returns the TLS configuration of the benchmark's clients, nil for Plaintext.
func (s Security) client(dir string) (*tls.Config, error) {
	if s == Plaintext {
		return nil, nil
	}
	c, err := s.issue(dir, "client", auth.App)
	if err != nil {
		return nil, err
	}
	pair, pairErr := tls.LoadX509KeyPair(c.cert, c.key)
	ca, caErr := os.ReadFile(c.ca)
	config := &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: x509.NewCertPool(), MinVersion: tls.VersionTLS13}
	config.RootCAs.AppendCertsFromPEM(ca)
	return config, errors.Join(pairErr, caErr)
}
