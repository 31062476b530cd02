// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/security/auth"
)

var errNoCertificate = errors.New("no PEM certificate")

// Info describes a certificate file.
type Info struct {
	File string `json:"file"`
	Name string `json:"name"`
	// Role is an auth.Role, or "ca", "none" or "invalid".
	Role    string    `json:"role"`
	Hosts   []string  `json:"hosts"`
	Groups  []string  `json:"groups"`
	Expires time.Time `json:"expires"`
	// ID is what a revocation names.
	ID string `json:"id"`
}

func certPath(dir, name string) string { return filepath.Join(dir, name+".pem") }
func keyPath(dir, name string) string  { return filepath.Join(dir, name+".key") }

// List describes the .pem and .crt files in dir that hold a certificate. It returns those that it
// could read even with an error.
func List(dir string) ([]Info, error) {
	files, err := os.ReadDir(dir)
	infos := []Info{}
	for _, f := range files {
		if !slices.Contains([]string{".pem", ".crt"}, filepath.Ext(f.Name())) {
			continue
		}
		if info, readErr := Read(filepath.Join(dir, f.Name())); readErr == nil {
			infos = append(infos, info)
		} else if !errors.Is(readErr, errNoCertificate) { // keys are often named .pem, too
			err = errors.Join(err, readErr)
		}
	}
	return infos, err
}

// Read describes the first certificate in a file.
func Read(path string) (Info, error) {
	certs, err := readCertificates(path)
	if err != nil {
		return Info{}, err
	}
	c := certs[0]
	p, err := auth.FromCertificate(c)
	info := Info{
		File: path, Name: p.Name, Role: string(p.Role), Expires: c.NotAfter, ID: p.CertID,
		Hosts: append([]string{}, c.DNSNames...), Groups: append([]string{}, p.Groups...),
	}
	for _, ip := range c.IPAddresses {
		info.Hosts = append(info.Hosts, ip.String())
	}
	switch {
	case err != nil:
		info.Role = "invalid"
	case p.Role == auth.NoRole && isAuthority(c):
		info.Role = CAName
	case p.Role == auth.NoRole:
		info.Role = "none"
	}
	return info, nil
}

// isAuthority reports whether c is a root or an intermediate. The CA flag alone does not tell:
// "openssl req -x509 -CA" sets it on client certificates by default.
func isAuthority(c *x509.Certificate) bool {
	return c.IsCA && (c.KeyUsage&x509.KeyUsageCertSign != 0 || bytes.Equal(c.RawIssuer, c.RawSubject))
}

func readCertificates(path string) ([]*x509.Certificate, error) {
	data, err := input.ReadPEM(path)
	if err != nil {
		return nil, err
	}
	var certs []*x509.Certificate
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		certs = append(certs, c)
	}
	if len(certs) == 0 {
		return nil, fmt.Errorf("%s: %w", path, errNoCertificate)
	}
	return certs, nil
}

// loadCA returns the certificate in ca.pem that a key belongs to. During a rotation the file has
// several.
func loadCA(dir, keyName string) (*x509.Certificate, crypto.PrivateKey, error) {
	path := certPath(dir, CAName)
	certs, err := readCertificates(path)
	if err != nil {
		return nil, nil, err
	}
	key, err := input.ReadPEM(keyPath(dir, keyName))
	if err != nil {
		return nil, nil, err
	}
	for _, c := range certs {
		pair, pairErr := input.KeyPair(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw}), key)
		switch {
		case pairErr != nil:
			err = fmt.Errorf("%s is not a usable key for %s: %w", keyPath(dir, keyName), path, pairErr)
		case !c.IsCA:
			return nil, nil, fmt.Errorf("%s is not a CA certificate", path)
		case time.Now().After(c.NotAfter):
			return nil, nil, fmt.Errorf("the CA %s expired at %s", path, c.NotAfter.Format(time.RFC3339))
		default:
			return c, pair.PrivateKey, nil
		}
	}
	return nil, nil, err
}

func writePair(dir, name string, cert []byte, key crypto.PrivateKey) error {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	err = fsutil.WriteFile(keyPath(dir, name), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
	if err != nil {
		return err
	}
	err = fsutil.WriteFile(certPath(dir, name), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}))
	if err != nil {
		return err
	}
	return os.Chmod(certPath(dir, name), 0o644)
}
