// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"path"
	"strings"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
)

const (
	// certsPlaceholder stands for the directory with a server's certificate, its key and the CA.
	certsPlaceholder = "{certs}"
	// installDir is where "hanode install" puts a host's directory.
	installDir = "/etc/hanode"
)

// checkCertificateUse sets wantsCertificate. It precedes fillPlaceholders.
func (s *server) checkCertificateUse() error {
	s.wantsCertificate = strings.Contains(s.line(), certsPlaceholder) ||
		s.Kind() == adapter.KindGRPC && len(s.Command) > 0
	if s.wantsCertificate && strings.EqualFold(s.Group, pki.CAName) {
		return s.commandAt.errorf("the model's certificate would replace %s: give the model another name", caFile)
	}
	return nil
}

// planServerCertificate plans the files of a server that uses certsPlaceholder. Its certificate
// reaches only the sessions of its own group.
func (p *Plan) planServerCertificate(host *placedHost, s *server) {
	dir := path.Join(host.ID, s.Name)
	certFile := path.Join(dir, s.Group+".pem")
	old, err := pki.Read(p.Path(certFile))
	missing := err != nil || host.ID == p.replaced

	p.planCopyOfCA(path.Join(dir, caFile), "replaced")
	if !missing && !p.needsRenewal(old, pki.CAName) {
		return
	}
	if !p.canIssue() {
		p.warnf("%s is missing or expires soon: put ca.key back into %s", p.Path(certFile), p.dir)
		return
	}
	if !missing {
		p.retire(certFile, "renewed")
	}
	p.certificates = append(p.certificates, pki.Request{
		Name:     host.nodeID(s.Name),
		FileName: s.Group,
		Role:     auth.App,
		Groups:   []string{s.Group},
		ValidFor: p.lifetime(),
		OutDir:   p.Path(dir),
		Replace:  true,
	})
}

// IsServerCertificate reports whether a name is that of a certificate that the plan gives a server.
func (p *Plan) IsServerCertificate(name string) bool {
	for _, host := range p.layout.hosts {
		for _, s := range host.servers {
			if s.wantsCertificate && host.nodeID(s.Name) == name {
				return true
			}
		}
	}
	return false
}

// serverCertificates returns where the host's servers have their certificates, if they use any.
func (r hostRecord) serverCertificates() (names []string) {
	for name, s := range r.Servers {
		names = append(names, path.Join(r.ID, name, s.Group+".pem"))
	}
	return names
}

// copyCAToServers gives each server with a certificate the CA, unless it has it.
func (p *Plan) copyCAToServers() error {
	for _, host := range p.layout.hosts {
		for _, s := range host.servers {
			if !s.wantsCertificate {
				continue
			}
			if err := p.copyCATo(path.Join(host.ID, s.Name)); err != nil {
				return err
			}
		}
	}
	return nil
}
