// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"os"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/fsutil"
)

// Bundle is a list of certificates, as in a CA file.
type Bundle []*x509.Certificate

// ParseBundle returns the certificates in a PEM text. It skips whatever else the text has.
func ParseBundle(text string) (bundle Bundle) {
	for block, rest := pem.Decode([]byte(text)); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil {
			bundle = append(bundle, cert)
		}
	}
	return bundle
}

// ReadBundle returns the certificates in a file, and none if it cannot be read.
func ReadBundle(path string) Bundle {
	certs, _ := readCertificates(path)
	return certs
}

// PEM returns the content of a file with the certificates.
func (b Bundle) PEM() string {
	var text []byte
	for _, cert := range b {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})...)
	}
	return string(text)
}

// Has reports whether the bundle contains a certificate.
func (b Bundle) Has(cert *x509.Certificate) bool { return slices.ContainsFunc(b, cert.Equal) }

// With returns a copy of the bundle, followed by those certificates that it lacks.
func (b Bundle) With(certs ...*x509.Certificate) Bundle {
	joined := slices.Clone(b)
	for _, cert := range certs {
		if !joined.Has(cert) {
			joined = append(joined, cert)
		}
	}
	return joined
}

// Without returns the certificates that other lacks.
func (b Bundle) Without(other Bundle) Bundle { return slices.DeleteFunc(slices.Clone(b), other.Has) }

// Accepts reports whether a node with this CA file accepts a certificate now. It does if the file
// has the certificate's CA, or the certificate itself.
func (b Bundle) Accepts(cert *x509.Certificate) bool {
	roots := x509.NewCertPool()
	for _, root := range b {
		roots.AddCert(root)
	}
	_, err := cert.Verify(x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}})
	return err == nil
}

// CA returns the certificate in ca.pem that a key file in dir belongs to.
func CA(dir, keyName string) (*x509.Certificate, error) {
	cert, _, err := loadCA(dir, keyName)
	return cert, err
}

// AddCA is the first step of a rotation. It appends a new CA to ca.pem, and replaces ca.key with
// that CA's key.
func AddCA(dir string, validFor time.Duration) error {
	draft, err := os.MkdirTemp(dir, ".ca")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(draft) }()
	if _, err := Init(draft, validFor); err != nil {
		return err
	}

	all := ReadBundle(certPath(dir, CAName)).With(ReadBundle(certPath(draft, CAName))...)
	if err := fsutil.WriteFile(certPath(dir, CAName), []byte(all.PEM())); err != nil {
		return err
	}
	return os.Rename(keyPath(draft, CAName), keyPath(dir, CAName))
}

// Placeholder returns a certificate with a CA's name and none of its power: it is no CA, and its key
// is discarded. A node tells its clients the names in its CA file, and a Go client presents only a
// certificate whose issuer is among them. So a file that lists single certificates of a CA, and not
// that CA, needs this too.
func Placeholder(ca *x509.Certificate) (*x509.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		RawSubject:            ca.RawSubject,
		NotBefore:             ca.NotBefore,
		NotAfter:              ca.NotAfter,
		BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}
