// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
)

const (
	year = 365 * 24 * time.Hour
	// renewBefore is how long before its expiry a run renews a certificate.
	renewBefore = 90 * 24 * time.Hour
)

// needsRenewal reports whether a certificate expires soon. If the CA expires no later, a new
// certificate would not last longer.
func needsRenewal(cert, ca pki.Info) bool {
	return time.Until(cert.Expires) < renewBefore && ca.Expires.After(cert.Expires)
}

// readCA returns the CA's certificate, or the zero value if there is none, as in the first run.
func (p *Plan) readCA() pki.Info {
	ca, _ := pki.Read(p.Path("ca.pem"))
	return ca
}

// canIssue reports whether Write will have the CA's key. The first run creates it.
func (p *Plan) canIssue() bool {
	return p.before.isEmpty() || (p.has("ca.key") && p.has("ca.pem"))
}

// planAdminCertificate renews the admin's certificate if it expires soon. It does not if the
// operator has put a certificate with another name there, or has moved its key or the CA's away.
func (p *Plan) planAdminCertificate() {
	cert, err := pki.Read(p.Path("admin.pem"))
	if err != nil || cert.Name != "admin" || !needsRenewal(cert, p.readCA()) {
		return
	}
	if !p.has("ca.key") || !p.has("admin.key") {
		return
	}
	p.note("admin.pem", "renewed")
	p.certificates = append(p.certificates, pki.Request{Name: "admin", Role: auth.Admin, ValidFor: year, Replace: true})
}

// planNodeCertificates plans the certificates of a host's own node and of its servers' nodes.
func (p *Plan) planNodeCertificates(host *placedHost) error {
	ca := p.readCA()
	if err := p.planNodeCertificate(host, host.ID, host.ID, ca); err != nil {
		return err
	}
	for _, s := range host.servers {
		if s.runsInHostNode() {
			continue
		}
		if err := p.planNodeCertificate(host, host.nodeID(s.Name), path.Join(host.ID, s.Name), ca); err != nil {
			return err
		}
	}
	return nil
}

// planNodeCertificate plans a certificate for the node whose files are in nodeDir, if the one there
// is missing, lacks the virtual address, or expires soon.
func (p *Plan) planNodeCertificate(host *placedHost, nodeID, nodeDir string, ca pki.Info) error {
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
	if !missing && !lacksVIP && !needsRenewal(old, ca) {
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
		ValidFor: year,
		OutDir:   p.Path(nodeDir),
		Replace:  true,
	})
	return nil
}
