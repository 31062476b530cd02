// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
)

// ErrNoNodeCAKey is the error of NewLockout if no new certificate could satisfy the applications.
var ErrNoNodeCAKey = errors.New("the key of the CA that the applications trust is lost")

// Lockout is a change of the directory, after which a run replaces every key that a copy of the
// directory has had and that no application depends on.
type Lockout struct {
	// Kept are the applications' certificates that stay valid although their CA is locked out.
	Kept pki.Bundle
	// Trusted are the CAs that the hosts trust now, and go on trusting.
	Trusted pki.Bundle

	plan *Plan
	// finish is set if the former CA ends for the applications too. No new CA is made then.
	finish bool
}

// NewLockout plans a lockout, and writes nothing.
func (p *Plan) NewLockout(finish bool) (*Lockout, error) {
	current, err := pki.CA(p.dir, pki.CAName)
	if err != nil {
		return nil, err
	}
	lockout := &Lockout{plan: p, finish: finish}
	if finish {
		if !p.DerivesTrust() {
			return nil, errors.New("this fleet has only ever had one CA, so there is no lockout to finish")
		}
		lockout.Trusted = pki.Bundle{current}
		return lockout, nil
	}

	// Applications may trust only the oldest CA.
	nodeCA, err := pki.CA(p.dir, p.nodeCA())
	if err != nil {
		return nil, err
	}
	if p.DerivesTrust() && !nodeCA.Equal(pki.ReadBundle(p.Path(caFile))[0]) {
		return nil, ErrNoNodeCAKey
	}
	lockout.Kept = p.applicationCertificates()
	return lockout, nil
}

// Keeps reports whether a certificate stays valid. caID identifies what the nodes have verified it with.
func (l *Lockout) Keeps(id, caID string) bool {
	has := func(certs pki.Bundle, id string) bool {
		return slices.ContainsFunc(certs, func(cert *x509.Certificate) bool { return auth.CertID(cert) == id })
	}
	return has(l.Kept, id) || has(l.Trusted, caID)
}

// applicationCertificates returns the valid certificates that the operator has copied elsewhere:
// those of the gate's bundles, and those of "hactl cert issue" that can change nothing but sessions.
func (p *Plan) applicationCertificates() (kept pki.Bundle) {
	trusted := p.HostTrust()
	candidates := pki.ParseBundle(p.before.Trust.Kept)
	for _, name := range p.certificateFiles() {
		// The other retired certificates are those that a run delivers, and therefore replaces.
		if !strings.HasPrefix(name, replacedDir+"/") || path.Base(name) == gateBundleCert {
			candidates = candidates.With(pki.ReadBundle(p.Path(name))...)
		}
	}
	candidates = candidates.With(pki.ReadBundle(p.Path(GateBundleDir, gateBundleCert))...)
	return slices.DeleteFunc(candidates, func(cert *x509.Certificate) bool {
		return !isApplication(cert) || !trusted.Accepts(cert)
	})
}

func isApplication(cert *x509.Certificate) bool {
	who, _ := auth.FromCertificate(cert) // an invalid certificate has no role
	return slices.Contains([]auth.Role{auth.Gate, auth.App, auth.Reader}, who.Role)
}

// certificateFiles returns the names of the applications' certificates at the top of the directory,
// and of all certificates in replacedDir.
func (p *Plan) certificateFiles() (names []string) {
	top, _ := pki.List(p.dir) // it returns those that it can read
	for _, info := range top {
		if isApplication(pki.ReadBundle(info.File)[0]) {
			names = append(names, filepath.Base(info.File))
		}
	}
	for _, name := range p.filesUnder(replacedDir) {
		if path.Ext(name) == ".pem" {
			names = append(names, name)
		}
	}
	return names
}

// Write changes the directory. The plan is outdated afterward. If Write is interrupted, the fleet
// goes on working, and a new lockout starts over.
func (l *Lockout) Write() error {
	p := l.plan
	next := p.before
	for id := range next.Hosts {
		inUse := pki.ParseBundle(next.Trust.InUse).With(pki.ReadBundle(p.Path(id, caFile))...)
		next.Trust.InUse = inUse.PEM()
	}
	former := pki.ReadBundle(p.Path(caFile)).Without(l.Trusted)
	if err := l.replaceKey(); err != nil {
		return err
	}

	kept, err := l.keptWithPlaceholders(former)
	if err != nil {
		return err
	}
	next.Trust.Kept = kept.PEM()
	next.Trust.remember(pki.ReadBundle(p.Path(caFile)))
	for _, ca := range former {
		if !next.Trust.isLockedOut(ca) {
			next.Trust.LockedOut = append(next.Trust.LockedOut, auth.CertID(ca))
		}
	}
	p.next = next
	if err := p.writeState(); err != nil {
		return err
	}
	return l.retireCertificates(former)
}

// replaceKey makes a new CA, and keeps the key that the applications trust. To finish, it drops that key.
func (l *Lockout) replaceKey() error {
	p := l.plan
	if l.finish {
		return os.RemoveAll(p.Path(formerCAKey))
	}
	if !p.has(formerCAKey) {
		key, err := os.ReadFile(p.Path("ca.key"))
		if err != nil {
			return err
		}
		if err := p.write(formerCAKey, key); err != nil {
			return err
		}
	}
	return pki.AddCA(p.dir, caLifetime)
}

// keptWithPlaceholders returns trustRecord.Kept.
func (l *Lockout) keptWithPlaceholders(former pki.Bundle) (pki.Bundle, error) {
	if l.finish {
		return nil, nil
	}
	earlier := slices.DeleteFunc(pki.ParseBundle(l.plan.before.Trust.Kept), isApplication)
	kept := earlier.With(l.Kept...)
	for _, ca := range former {
		if l.plan.before.Trust.isLockedOut(ca) {
			continue // it has one already
		}
		placeholder, err := pki.Placeholder(ca)
		if err != nil {
			return nil, fmt.Errorf("lock out %s: %w", ca.Subject.CommonName, err)
		}
		kept = kept.With(placeholder)
	}
	return kept, nil
}

// retireCertificates moves away what the former CAs have signed for the fleet, so that the next run
// issues it again.
func (l *Lockout) retireCertificates(former pki.Bundle) error {
	p := l.plan
	p.moves = nil
	isFormer := func(name string) bool {
		certs := pki.ReadBundle(p.Path(name))
		return len(certs) > 0 && signedByAny(certs[0], former)
	}
	for _, host := range p.before.Hosts {
		for _, name := range slices.Concat(host.nodeCertificates(), host.serverCertificates()) {
			if isFormer(name) {
				p.retire(name, "locked out")
			}
		}
	}
	if isFormer(path.Join(GateBundleDir, gateBundleCert)) {
		p.retire(GateBundleDir, "locked out")
	}
	return p.moveRetired()
}
