// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"crypto/x509"
	"os"
	"path"
	"slices"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
)

// A fleet starts with one CA, and each host has a copy of ca.pem. Once it has had a second CA, this
// file derives the hosts' ca.pem. contributing/adr/0034-the-hosts-keep-the-directory.md has the reasons.
//
//   - ca.pem in the directory has the CAs that clients trust. ca.key signs clients' certificates.
//   - former-ca.key, if it exists, signs the nodes' certificates, because applications trust only its CA.
//   - A host trusts no CA that is locked out. Its ca.pem lists that CA's valid certificates one by one.

const (
	caFile = "ca.pem"
	// formerCAName is the name of the key that has been replaced, and still signs for the nodes.
	formerCAName = "former-ca"
	formerCAKey  = formerCAName + ".key"
)

// trustRecord is the state of a fleet that has had several CAs.
type trustRecord struct {
	// CAs has the IDs of all CAs that the fleet has had.
	CAs []string `yaml:"cas,flow,omitempty"`
	// LockedOut has the IDs of those that the hosts must not trust.
	LockedOut []string `yaml:"locked_out,flow,omitempty"`
	// Kept has the applications' certificates from those, and a placeholder for each such CA.
	Kept string `yaml:"kept,omitempty"`
	// InUse has all that the hosts were to trust since "hactl apply" last finished.
	InUse string `yaml:"in_use,omitempty"`
}

func (t *trustRecord) isLockedOut(ca *x509.Certificate) bool {
	return slices.Contains(t.LockedOut, auth.CertID(ca))
}

// remember adds to CAs.
func (t *trustRecord) remember(cas pki.Bundle) {
	for _, ca := range cas {
		if id := auth.CertID(ca); !slices.Contains(t.CAs, id) {
			t.CAs = append(t.CAs, id)
		}
	}
}

// DerivesTrust reports whether the hosts' ca.pem is derived, and not a copy of the directory's.
func (p *Plan) DerivesTrust() bool { return len(p.before.Trust.CAs) > 0 }

// TrustInUse returns what each host must trust while the hosts get their new certificates.
func (p *Plan) TrustInUse() pki.Bundle { return pki.ParseBundle(p.next.Trust.InUse) }

// HostTrust returns what each host trusts in the end. Before Write, it lacks the new certificates.
func (p *Plan) HostTrust() pki.Bundle {
	all := pki.ReadBundle(p.Path(caFile))
	trusted := slices.DeleteFunc(slices.Clone(all), p.before.Trust.isLockedOut)
	lockedOut := all.Without(trusted)

	trusted = trusted.With(pki.ParseBundle(p.before.Trust.Kept)...)
	for _, host := range p.layout.hosts {
		for _, name := range host.nodeCertificates() {
			for _, cert := range pki.ReadBundle(p.Path(name)) {
				if signedByAny(cert, lockedOut) {
					trusted = trusted.With(cert)
				}
			}
		}
	}
	return trusted
}

func signedByAny(cert *x509.Certificate, cas pki.Bundle) bool {
	return slices.ContainsFunc(cas, func(ca *x509.Certificate) bool { return cert.CheckSignatureFrom(ca) == nil })
}

// nodeCA returns the name of the key that signs the nodes' certificates.
func (p *Plan) nodeCA() string {
	if p.has(formerCAKey) {
		return formerCAName
	}
	return pki.CAName
}

// previewTrust returns the hosts' derived ca.pem as it will be after Write.
func (p *Plan) previewTrust() string {
	issuesNode := slices.ContainsFunc(p.certificates, func(r pki.Request) bool { return r.Role == auth.Node })
	listsNodes := p.has(formerCAKey) && len(p.before.Trust.LockedOut) > 0
	if issuesNode && listsNodes {
		return notIssued
	}
	return p.HostTrust().PEM()
}

// writeTrust writes the hosts' ca.pem. It follows the issue of the certificates.
func (p *Plan) writeTrust() error {
	if !p.DerivesTrust() {
		return p.copyCAToHosts()
	}
	trusted := p.HostTrust()
	p.next.Trust.InUse = p.TrustInUse().With(trusted...).PEM()
	for _, host := range p.Hosts {
		if err := p.write(path.Join(host.ID, caFile), []byte(trusted.PEM())); err != nil {
			return err
		}
	}
	return nil
}

// confirmTrust notes that all hosts have their new certificates. Clients then no longer need a CA
// that is locked out, unless it signs for the nodes.
func (p *Plan) confirmTrust() error {
	if !p.DerivesTrust() {
		return nil
	}
	p.next.Trust.InUse = p.HostTrust().PEM()
	nodeCA, err := pki.CA(p.dir, p.nodeCA())
	if err != nil {
		return nil //nolint:nilerr // without the key, it is not known which CA the clients need
	}
	needed := slices.DeleteFunc(pki.ReadBundle(p.Path(caFile)), func(ca *x509.Certificate) bool {
		return p.next.Trust.isLockedOut(ca) && !ca.Equal(nodeCA)
	})
	return p.write(caFile, []byte(needed.PEM()))
}

// planCopyOfCA keeps a client's copy of ca.pem current. A fleet with one CA keeps the operator's edits.
func (p *Plan) planCopyOfCA(name, change string) {
	ca, caErr := os.ReadFile(p.Path(caFile))
	existing, err := os.ReadFile(p.Path(name))
	if cmp.Or(caErr, err) == nil && p.DerivesTrust() && string(ca) != string(existing) {
		p.writes[name] = string(ca)
		p.note(name, change)
	}
}
