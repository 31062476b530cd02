// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/security/pki"
)

// Write carries the plan out. It writes the state last, so an interrupted run can be repeated.
func (p *Plan) Write() error {
	if err := p.ignoreInGit(); err != nil {
		return err
	}
	// Only the first run creates the CA, so the operator may move its key away.
	if p.before.isEmpty() {
		if err := p.createCA(); err != nil {
			return err
		}
	}
	if err := p.moveRetired(); err != nil {
		return err
	}
	for _, name := range p.writeOrder() {
		if err := p.write(name, []byte(p.writes[name])); err != nil {
			return err
		}
	}
	for _, request := range p.certificates {
		if _, err := pki.Issue(p.dir, request); err != nil {
			return err
		}
	}
	if err := p.writeTrust(); err != nil {
		return err
	}
	if err := p.copyCAToServers(); err != nil {
		return err
	}
	if err := p.writeGateBundle(); err != nil {
		return err
	}
	p.written = true
	return p.WriteRevision()
}

// createCA creates the CA and the admin's certificate, unless they exist.
func (p *Plan) createCA() error {
	if !p.has("ca.pem") {
		if _, err := pki.Init(p.dir, caLifetime); err != nil {
			return err
		}
	}
	if p.has("admin.pem") {
		return nil
	}
	_, err := pki.Issue(p.dir, p.operatorRequest(p.request.Operator))
	return err
}

// moveRetired moves what is no longer needed into replacedDir.
func (p *Plan) moveRetired() error {
	for _, move := range p.moves {
		if err := os.MkdirAll(p.Path(replacedDir), 0o700); err != nil {
			return err
		}
		if err := os.Rename(p.Path(move.from), p.Path(move.to)); err != nil {
			return err
		}
	}
	return nil
}

// writeOrder returns the keys of p.writes. The generated secrets at the top of the directory go
// first, so that the run after an interrupted one puts the same secrets into the hosts' files.
func (p *Plan) writeOrder() []string {
	var first, others []string
	for _, name := range slices.Sorted(maps.Keys(p.writes)) {
		if name != FleetFile && filepath.Dir(name) == "." {
			first = append(first, name)
		} else {
			others = append(others, name)
		}
	}
	return append(first, others...)
}

// copyCAToHosts copies the CA's certificate into each host's directory that has none.
func (p *Plan) copyCAToHosts() error {
	for _, host := range p.Hosts {
		if err := p.copyCATo(host.ID); err != nil {
			return err
		}
	}
	return nil
}

// copyCATo copies the CA's certificate into a subdirectory, unless that has one.
func (p *Plan) copyCATo(dir string) error {
	if p.has(dir, caFile) {
		return nil
	}
	ca, err := os.ReadFile(p.Path(caFile))
	if err != nil {
		return err
	}
	return p.write(filepath.Join(dir, caFile), ca)
}

// write replaces one file in the directory, and creates its parent directories.
func (p *Plan) write(name string, data []byte) error {
	if err := os.MkdirAll(filepath.Dir(p.Path(name)), 0o700); err != nil {
		return err
	}
	return fsutil.WriteFile(p.Path(name), data)
}
