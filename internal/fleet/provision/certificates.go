// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
)

const (
	year       = 365 * 24 * time.Hour
	caLifetime = 10 * year
	// minLifetime is the least value of File.CertificateLifetime.
	minLifetime = time.Minute
	// renewBefore is how long before its expiry a run renews a certificate, unless that is more
	// than half of its lifetime.
	renewBefore = 90 * 24 * time.Hour
)

// lifetime returns how long the certificates last that a run issues.
func (f File) lifetime() time.Duration { return cmp.Or(f.CertificateLifetime, year) }

// needsRenewal reports whether a certificate expires soon, or lasts longer than FleetFile allows.
// keyName is the key that would sign the new one. If its CA expires no later, a new certificate
// would not last longer.
func (p *Plan) needsRenewal(cert pki.Info, keyName string) bool {
	left := time.Until(cert.Expires)
	if p.CertificateLifetime > 0 && left > p.CertificateLifetime+pki.ClockSkew {
		return true
	}
	return left < min(renewBefore, p.lifetime()/2) && p.caExpiry(keyName).After(cert.Expires)
}

// caExpiry returns when the CA of a key expires, or without that key the first CA. It is zero if
// there is none, as in the first run.
func (p *Plan) caExpiry(keyName string) time.Time {
	if ca, err := pki.CA(p.dir, keyName); err == nil {
		return ca.NotAfter
	}
	first, _ := pki.Read(p.Path(caFile))
	return first.Expires
}

// canIssue reports whether Write will have the CA's key. The first run creates it.
func (p *Plan) canIssue() bool {
	return p.before.isEmpty() || (p.has("ca.key") && p.has("ca.pem"))
}

// planAdminCertificate renews the admin's certificate if it expires soon. It does not if the
// operator has put a certificate with another name there, or has moved its key or the CA's away.
func (p *Plan) planAdminCertificate() {
	cert, err := pki.Read(p.Path("admin.pem"))
	expiresSoon := time.Until(cert.Expires) < min(renewBefore, p.lifetime()/2)
	if err != nil || cert.Name != adminName || !expiresSoon || !p.needsRenewal(cert, pki.CAName) {
		return
	}
	if !p.has("ca.key") || !p.has("admin.key") {
		return
	}
	p.note("admin.pem", "renewed")
	p.certificates = append(p.certificates, p.operatorRequest(adminName))
}

// planNodeCertificates plans the certificates of a host's nodes, and of its stateful servers.
func (p *Plan) planNodeCertificates(host *placedHost) error {
	if err := p.planNodeCertificate(host, host.ID, host.ID); err != nil {
		return err
	}
	for _, s := range host.servers {
		if err := p.planNodeCertificate(host, host.nodeID(s.Name), path.Join(host.ID, s.Name)); err != nil {
			return err
		}
		if s.wantsCertificate {
			p.planServerCertificate(host, s)
		}
	}
	return nil
}

// planNodeCertificate plans a certificate for the node whose files are in nodeDir, if the one there
// is missing, lacks the virtual address, or expires soon.
func (p *Plan) planNodeCertificate(host *placedHost, nodeID, nodeDir string) error {
	certFile := path.Join(nodeDir, nodeID+".pem")
	old, err := pki.Read(p.Path(certFile))
	// The certificate of a replaced host moves away with its directory, so it counts as missing.
	replaced := host.ID == p.replaced
	missing := replaced || errors.Is(err, fs.ErrNotExist)
	if err != nil && !missing {
		return err
	}

	// Clients reach the gate of the host's own node at the virtual address too.
	addresses := []string{host.Address}
	lacksVIP := false
	if p.VIP != "" && nodeID == host.ID {
		vip := p.vip().String()
		addresses = append(addresses, vip)
		lacksVIP = !missing && !slices.Contains(old.Hosts, vip)
	}
	if !missing && !lacksVIP && !p.needsRenewal(old, p.nodeCA()) {
		return nil
	}

	// Without the CA's key, an existing node can go on with the certificate that its host has.
	if !p.canIssue() {
		isNewNode := missing && (replaced || !p.has(nodeDir, ConfigFile))
		if isNewNode || lacksVIP {
			return fmt.Errorf("%s needs a certificate: put ca.key and ca.pem back into %s", nodeID, p.dir)
		}
		p.warnf("%s is missing or expires soon: put ca.key back into %s, and run init again", p.Path(certFile), p.dir)
		return nil
	}

	if !missing {
		p.retire(certFile, "renewed")
		p.retire(path.Join(nodeDir, nodeID+".key"), "renewed")
	}
	p.certificates = append(p.certificates, pki.Request{
		Name:     nodeID,
		Role:     auth.Node,
		Hosts:    addresses,
		ValidFor: p.lifetime(),
		KeyName:  p.nodeCA(),
		OutDir:   p.Path(nodeDir),
		Replace:  true,
	})
	return nil
}

// nodeCertificates returns the paths of the certificates of a host's nodes, in a fixed order.
func (r hostRecord) nodeCertificates() []string {
	names := []string{path.Join(r.ID, r.ID+".pem")}
	for _, name := range slices.Sorted(maps.Keys(r.Servers)) {
		names = append(names, path.Join(r.ID, name, r.nodeID(name)+".pem"))
	}
	return names
}
