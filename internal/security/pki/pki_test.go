// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/security/auth"
)

func newCA(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	if _, err := Init(dir, 48*time.Hour); err != nil {
		t.Fatal(err)
	}
	return dir
}

func first(t *testing.T, dir, name string) *x509.Certificate {
	t.Helper()
	certs, err := readCertificates(certPath(dir, name))
	if err != nil {
		t.Fatal(err)
	}
	return certs[0]
}

func TestIssue(t *testing.T) {
	dir, roots := newCA(t), x509.NewCertPool()
	roots.AddCert(first(t, dir, CAName))
	for _, r := range []Request{
		{Name: "n1", Role: auth.Node, Hosts: []string{"[fd00::1]:7001", "a.example."}, ValidFor: 1000 * time.Hour},
		{Name: "chat", Role: auth.App, Groups: []string{"a b/c"}, ValidFor: time.Hour},
	} {
		if _, err := Issue(dir, r); err != nil {
			t.Fatal(err)
		}
		c := first(t, dir, r.Name)
		p, err := auth.FromCertificate(c)
		if err != nil || p.Role != r.Role || p.Name != r.Name || !slices.Equal(p.Groups, r.Groups) {
			t.Errorf("%s: principal %+v, %v", r.Name, p, err)
		}
		_, err = c.Verify(x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
		if err != nil {
			t.Errorf("%s as a client: %v", r.Name, err)
		}
		for _, host := range []string{r.Name, "fd00::1", "a.example", auth.ClusterDNSName, "127.0.0.1"} {
			_, err := c.Verify(x509.VerifyOptions{Roots: roots, DNSName: host})
			if (err == nil) != (r.Role == auth.Node) {
				t.Errorf("%s as server %s: %v", r.Name, host, err)
			}
		}
		if c.NotAfter.After(first(t, dir, CAName).NotAfter) {
			t.Errorf("%s outlives the CA", r.Name)
		}
	}
	for _, name := range []string{CAName, "n1", "chat"} {
		if info, err := os.Stat(keyPath(dir, name)); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("key of %s: %v, %v", name, info, err)
		}
	}
}

func TestIssue_Refuses(t *testing.T) {
	dir := newCA(t)
	for _, r := range []Request{
		{Name: "../x", Role: auth.Admin},
		{Name: "", Role: auth.Admin},
		{Name: "CA", Role: auth.Admin},
		{Name: auth.ClusterDNSName, Role: auth.Node},
		{Name: "x", Role: "root"},
		{Name: "x", Role: auth.Admin, Hosts: []string{"n1"}},
		{Name: "x", Role: auth.Operator, Groups: []string{"g"}},
		{Name: "x", Role: auth.App, Groups: []string{""}},
		{Name: "x", Role: auth.Node, Hosts: []string{"0.0.0.0"}},
		{Name: "x", Role: auth.Node, Hosts: []string{"https://a.example"}},
	} {
		r.ValidFor, r.Replace = time.Hour, true
		if _, err := Issue(dir, r); !errors.Is(err, hastate.ErrInvalid) {
			t.Errorf("%+v: %v", r, err)
		}
	}
	if files, _ := os.ReadDir(dir); len(files) != 2 {
		t.Errorf("files were written: %v", files)
	}
}

func TestIssue_FindsItsCAInABundle(t *testing.T) {
	old, dir := newCA(t), newCA(t)
	ca := first(t, dir, CAName)
	a, errA := os.ReadFile(certPath(old, CAName))
	b, errB := os.ReadFile(certPath(dir, CAName))
	if err := errors.Join(errA, errB, os.WriteFile(certPath(dir, CAName), append(a, b...), 0o600)); err != nil {
		t.Fatal(err)
	}
	if _, err := Issue(dir, Request{Name: "x", Role: auth.Reader, ValidFor: time.Hour}); err != nil {
		t.Fatal(err)
	}
	if err := first(t, dir, "x").CheckSignatureFrom(ca); err != nil {
		t.Error(err)
	}
}

func TestRead_TellsAuthoritiesFromClientsWithTheCAFlag(t *testing.T) {
	dir := newCA(t)
	ca, key, err := loadCA(dir, CAName)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name, role string
		issuer     *x509.Certificate
		usage      x509.KeyUsage
	}{{"root", CAName, nil, 0}, {"intermediate", CAName, ca, x509.KeyUsageCertSign}, {"client", "none", ca, 0}} {
		template := &x509.Certificate{Subject: pkix.Name{CommonName: c.name}, IsCA: true, KeyUsage: c.usage}
		if info, err := create(dir, c.name, template, c.issuer, key); err != nil || info.Role != c.role {
			t.Errorf("%s: role %q, error %v; want %q", c.name, info.Role, err, c.role)
		}
	}
}
