// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strings"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/node"
)

// OpenTLS reads the files for mutual TLS; nil: there are none.
func OpenTLS(all Options) (*node.Certificate, error) {
	o := all.TLS
	if o == (TLS{}) {
		return nil, nil //nolint:nilnil // plaintext is no error here
	}
	if o.Cert == "" || o.Key == "" || o.CA == "" {
		return nil, errors.New("tls needs all of cert, key and ca")
	}
	return node.OpenCertificate(node.CertificateFiles{Cert: o.Cert, Key: o.Key, CA: o.CA},
		func(leaf *x509.Certificate) error { return checkNames(leaf, all) })
}

// checkNames refuses a certificate that the others would refuse: nodes are known
// by their id, and are found by their address.
func checkNames(leaf *x509.Certificate, o Options) error {
	if err := auth.CheckNodeRole(leaf); err != nil {
		return fmt.Errorf("tls certificate %s cannot be used by a node: %w", o.TLS.Cert, err)
	}
	address := o.Advertise
	if address == "" {
		address = o.Listen
	}
	names := []string{o.NodeID}
	// Config.Validate has the better error for a URL or a wildcard address.
	host, _, err := net.SplitHostPort(address)
	if err == nil && host != "" && input.RefuseURL(address) == nil && !net.ParseIP(host).IsUnspecified() {
		names = append(names, host)
	}
	for _, name := range names {
		if name == "" {
			continue // it is missing, and that is said elsewhere
		}
		if err := leaf.VerifyHostname(name); err != nil {
			return fmt.Errorf("tls certificate %s is not valid for the name %q: "+
				"issue one for the names %s (subject alternative names)",
				o.TLS.Cert, name, strings.Join(names, " and "))
		}
	}
	return nil
}
