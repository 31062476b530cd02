// SPDX-License-Identifier: Apache-2.0

// Package pki is a small offline certificate authority in a directory: ca.pem and ca.key, and
// NAME.pem and NAME.key for each certificate that it has issued.
package pki

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/security/auth"
)

// CAName is the name of the CA's files.
const CAName = "ca"

// ClockSkew backdates certificates for hosts whose clocks are behind.
const ClockSkew = 5 * time.Minute

var (
	namePattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.@-]*$`)
	hostPattern = regexp.MustCompile(`^(\*\.)?[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*$`)
)

// Request describes a certificate to issue.
type Request struct {
	Name string
	Role auth.Role
	// Hosts are the DNS names and IP addresses of a node.
	Hosts []string
	// Groups limits an app to these groups.
	Groups   []string
	ValidFor time.Duration
	// Replace allows overwriting the files of Name.
	Replace bool
	// OutDir receives the files instead of the CA's directory.
	OutDir string
	// FileName is the name of the files without their extension. The default is Name.
	FileName string
	// KeyName is the name of the CA's key without its extension. The default is CAName.
	KeyName string
}

// Init creates a CA in dir. It never overwrites one.
func Init(dir string, validFor time.Duration) (Info, error) {
	if validFor <= 0 {
		return Info{}, invalidf("the validity period must be positive")
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return Info{}, err
	}
	if err := checkAbsent(dir, CAName); err != nil {
		return Info{}, err
	}
	return create(dir, CAName, &x509.Certificate{
		// The suffix tells two CAs apart while both are trusted during a rotation.
		Subject: pkix.Name{CommonName: "hastate CA " + rand.Text()[:8]}, NotAfter: time.Now().Add(validFor),
		IsCA: true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}, nil, nil)
}

// Issue creates a key and a certificate signed by the CA in dir. The certificate does not outlive
// the CA.
func Issue(dir string, r Request) (Info, error) {
	template, err := r.template()
	if err != nil {
		return Info{}, err
	}
	ca, caKey, err := loadCA(dir, cmp.Or(r.KeyName, CAName))
	if err != nil {
		return Info{}, err
	}
	dir = cmp.Or(r.OutDir, dir)
	name := cmp.Or(r.FileName, r.Name)
	if !r.Replace {
		if err := checkAbsent(dir, name); err != nil {
			return Info{}, err
		}
	}
	if template.NotAfter.After(ca.NotAfter) {
		template.NotAfter = ca.NotAfter
	}
	return create(dir, name, template, ca, caKey)
}

func (r Request) check() error {
	switch {
	case !namePattern.MatchString(r.Name) || len(r.Name) > hastate.MaxNameBytes:
		return invalidf("name %q: use up to %d letters, digits and _ . @ -, starting with a letter or digit",
			r.Name, hastate.MaxNameBytes)
	case strings.EqualFold(r.Name, CAName) || strings.EqualFold(r.Name, auth.ClusterDNSName):
		return invalidf("the name %q is reserved", r.Name)
	case len(r.Hosts) > 0 && r.Role != auth.Node:
		return invalidf("only a node certificate has hosts")
	case len(r.Groups) > 0 && r.Role != auth.App:
		return invalidf("only an app certificate can be limited to groups")
	case slices.ContainsFunc(r.Groups, func(g string) bool { return g == "" || len(g) > hastate.MaxNameBytes }):
		return invalidf("a group name has 1 to %d bytes", hastate.MaxNameBytes)
	case r.ValidFor <= 0:
		return invalidf("the validity period must be positive")
	}
	if _, err := auth.ParseRole(string(r.Role)); err != nil {
		return invalidf("%v", err)
	}
	return nil
}

func (r Request) template() (*x509.Certificate, error) {
	if err := r.check(); err != nil {
		return nil, err
	}
	c := &x509.Certificate{
		Subject: pkix.Name{CommonName: r.Name}, NotAfter: time.Now().Add(r.ValidFor),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	c.URIs = append(c.URIs, auth.RoleURI(r.Role))
	for _, group := range r.Groups {
		c.URIs = append(c.URIs, auth.GroupURI(group))
	}
	if r.Role != auth.Node {
		return c, nil
	}
	c.ExtKeyUsage = append(c.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	// Loopback lets hactl reach the node on its own host.
	for _, host := range slices.Concat([]string{r.Name}, r.Hosts, []string{
		auth.ClusterDNSName, "localhost", "127.0.0.1", "::1",
	}) {
		if bare, _, err := net.SplitHostPort(host); err == nil && !strings.Contains(host, "/") {
			host = bare // as copied from --advertise
		}
		host = strings.TrimSuffix(strings.Trim(host, "[]"), ".")
		switch ip := net.ParseIP(host); {
		case ip.IsUnspecified(), ip == nil && !hostPattern.MatchString(host):
			return nil, invalidf("%q is not a DNS name or IP address at which a node can be reached", host)
		case ip != nil && !slices.ContainsFunc(c.IPAddresses, ip.Equal):
			c.IPAddresses = append(c.IPAddresses, ip)
		case ip == nil && !slices.Contains(c.DNSNames, host):
			c.DNSNames = append(c.DNSNames, host)
		}
	}
	return c, nil
}

// create makes a key, signs template and writes both. Without a ca, the certificate is self-signed.
func create(dir, name string, template, ca *x509.Certificate, caKey crypto.PrivateKey) (Info, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return Info{}, err
	}
	if ca == nil {
		ca, caKey = template, key
	}
	template.NotBefore = time.Now().Add(-ClockSkew)
	template.BasicConstraintsValid = true
	der, err := x509.CreateCertificate(rand.Reader, template, ca, key.Public(), caKey)
	if err != nil {
		return Info{}, fmt.Errorf("sign the certificate: %w", err)
	}
	if err := writePair(dir, name, der, key); err != nil {
		return Info{}, err
	}
	return Read(certPath(dir, name))
}

func checkAbsent(dir, name string) error {
	for _, path := range []string{certPath(dir, name), keyPath(dir, name)} {
		_, err := os.Lstat(path)
		if err == nil {
			return fmt.Errorf("%s: %w", path, hastate.ErrAlreadyExists)
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

func invalidf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", hastate.ErrInvalid, fmt.Sprintf(format, args...))
}
