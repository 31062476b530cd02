// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"net/url"
	"slices"
	"strings"
	"testing"
)

func withURIs(t *testing.T, uris ...string) *x509.Certificate {
	t.Helper()
	cert := &x509.Certificate{Subject: pkix.Name{CommonName: "web"}}
	for _, text := range uris {
		u, err := url.Parse(text)
		if err != nil {
			t.Fatal(err)
		}
		cert.URIs = append(cert.URIs, u)
	}
	return cert
}

func TestFromCertificate(t *testing.T) {
	for _, c := range []struct {
		uris   []string
		role   Role
		groups []string
	}{
		{nil, NoRole, nil},
		{[]string{"spiffe://example.org/role/admin"}, NoRole, nil},
		{[]string{"spiffe://example.org/web", "hastate://role/reader"}, Reader, nil},
		{[]string{"HASTATE://role/reader"}, Reader, nil},
		{
			[]string{GroupURI("b/c d").String(), RoleURI(App).String(), "hastate://group/a", "hastate://group/a"},
			App,
			[]string{"a", "b/c d"},
		},
	} {
		p, err := FromCertificate(withURIs(t, c.uris...))
		if err != nil || p.Name != "web" || p.Role != c.role || !slices.Equal(p.Groups, c.groups) {
			t.Errorf("%q: got %+v, %v; want role %q and groups %q", c.uris, p, err, c.role, c.groups)
		}
	}
}

func TestFromCertificate_Malformed(t *testing.T) {
	for _, uris := range []string{
		"hastate://role/root",
		"hastate://role/Admin",
		"hastate://role/",
		"hastate://role",
		"hastate:role/app",
		"hastate:///role/app",
		"hastate://roles/app",
		"hastate://role/app/",
		"hastate://role/app?group=a",
		"hastate://role/app#a",
		"hastate://a@role/app",
		"hastate://role/app hastate://role/admin",
		"hastate://role/app hastate://role/app",
		"hastate://role/app hastate://group/",
		"hastate://group/a",
		"hastate://role/operator hastate://group/a",
	} {
		if p, err := FromCertificate(withURIs(t, strings.Fields(uris)...)); err == nil {
			t.Errorf("%s: got %+v, want an error", uris, p)
		}
	}
}

func TestPrincipal_Names(t *testing.T) {
	p, err := FromCertificate(&x509.Certificate{DNSNames: []string{"n1", "*.ha.test"}})
	if err != nil || p.Name != "n1" {
		t.Fatalf("got %+v, %v; want the name n1", p, err)
	}
	for id, want := range map[string]bool{"n1": true, "a.ha.test": true, "n2": false, "": false} {
		if got := p.NamesNode(id); got != want {
			t.Errorf("NamesNode(%q) = %v, want %v", id, got, want)
		}
	}
	if p, _ := FromCertificate(withURIs(t)); p.NamesNode("web") {
		t.Error("a common name counts as a node ID")
	}
}

func TestCertID(t *testing.T) {
	id := CertID(&x509.Certificate{RawTBSCertificate: []byte("a"), Raw: []byte("a, signed")})
	if err := CheckCertID(id); err != nil {
		t.Error(err)
	}
	if id != CertID(&x509.Certificate{RawTBSCertificate: []byte("a"), Raw: []byte("a, signed differently")}) {
		t.Error("the ID depends on the signature")
	}
	if id == CertID(&x509.Certificate{RawTBSCertificate: []byte("b")}) {
		t.Error("two certificates have one ID")
	}
	for _, bad := range []string{"", id[2:], id + "00", strings.ToUpper(id), "x" + id[1:]} {
		if CheckCertID(bad) == nil {
			t.Errorf("CheckCertID accepts %q", bad)
		}
	}
}

func TestPrincipal_AnAppCannotUndoTheRemovalOfAKey(t *testing.T) {
	if (Principal{Role: App}).InGroup(FleetGroup) || !(Principal{Role: Admin}).InGroup(FleetGroup) {
		t.Errorf("%s must be open to admins, and closed to applications", FleetGroup)
	}
}
