// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
)

// Directory is a fleet's directory before a plan is made. Package apply brings it up to date from
// the hosts, which keep a sealed copy of its SharedFiles.
type Directory struct {
	// Hosts are those in FleetFile.
	Hosts []Host
	// FleetText is the content of FleetFile.
	FleetText string

	// plan has only the directory, the file and the state.
	plan *Plan
}

// OpenDirectory reads FleetFile and the state, and writes nothing.
func OpenDirectory(dir string) (*Directory, error) {
	p := &Plan{dir: dir, writes: map[string]string{}}
	text, err := os.ReadFile(p.Path(FleetFile))
	if err != nil {
		return nil, err
	}
	file, root, err := parseFile(p.Path(FleetFile), text)
	if err != nil {
		return nil, err
	}
	p.File = file
	p.layout = &layout{File: file, root: root}
	if err := p.layout.placeHosts(state{}); err != nil {
		return nil, err
	}

	d := &Directory{FleetText: string(text), plan: p}
	for _, host := range p.layout.hosts {
		d.Hosts = append(d.Hosts, host.Host)
	}
	return d, d.reread()
}

// reread reads the state again.
func (d *Directory) reread() error {
	fresh := &Plan{dir: d.plan.dir, writes: map[string]string{}}
	_, err := fresh.readState()
	d.plan.before = fresh.before
	return err
}

// Path returns the path of a file in the directory.
func (d *Directory) Path(names ...string) string { return d.plan.Path(names...) }

// IsNew reports whether no run has written the directory.
func (d *Directory) IsNew() bool { return d.plan.before.isEmpty() || d.plan.before.Rebuilt }

// SealSecret returns the secret that is needed, besides the hosts, to open their copy. It may be "".
func (d *Directory) SealSecret() (string, error) {
	text, err := d.plan.SealSecret.read(d.plan.dir)
	if err != nil {
		return "", d.plan.layout.root.key("seal_secret").errorf("%w", err)
	}
	return strings.TrimSpace(text), nil
}

// SharedFiles returns the files that all operators need. They leave out the operator's own
// certificate, FleetFile, and whatever that refers to.
func (d *Directory) SharedFiles() (Files, error) {
	if err := d.reread(); err != nil {
		return nil, err
	}
	p := d.plan
	names := []string{stateFile, caFile, "ca.key", formerCAKey, IdentityFile, credentialsFile, targetsFile}
	names = slices.Concat(names, slices.Collect(maps.Keys(p.before.KeyFiles)), p.certificateFiles())
	names = append(names, p.filesUnder(GateBundleDir)...)
	for id := range p.before.Hosts {
		names = append(names, p.filesUnder(id)...)
	}

	files := Files{}
	for _, name := range names {
		data, err := os.ReadFile(p.Path(name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}
		files[name] = string(data)
	}
	return files, nil
}

// filesUnder returns the names of the files in a subdirectory and below, except hidden ones.
func (p *Plan) filesUnder(dir string) (names []string) {
	entries, _ := os.ReadDir(p.Path(dir)) // it may be missing
	for _, entry := range entries {
		name := path.Join(dir, entry.Name())
		switch {
		case strings.HasPrefix(entry.Name(), "."), name == LocalDataDir:
		case entry.IsDir():
			names = append(names, p.filesUnder(name)...)
		default:
			names = append(names, name)
		}
	}
	return names
}

// IsOfAnotherFleet reports whether the directory has had a cluster, even one that was reset since,
// and has no CA in common with the directory that has shared these files.
func (d *Directory) IsOfAnotherFleet(shared Files) bool {
	wasOnHosts := d.plan.has(SyncFile) && !d.IsNew()
	hadCluster := d.plan.before.Formed || wasOnHosts
	return hadCluster && !d.hasCAOf(shared)
}

func (d *Directory) hasCAOf(shared Files) bool {
	var theirs state
	_ = yaml.Unmarshal([]byte(shared[stateFile]), &theirs) // it is empty then
	theirs.Trust.remember(pki.ParseBundle(shared[caFile]))
	for _, ca := range pki.ReadBundle(d.Path(caFile)) {
		if slices.Contains(theirs.Trust.CAs, auth.CertID(ca)) {
			return true
		}
	}
	return false
}

// Replace makes the directory's shared files those of another directory. wasShared reports whether
// a file's content has been on the hosts. Any other content that would be lost goes to a
// subdirectory, whose path is returned.
func (d *Directory) Replace(shared Files, wasShared func(name, text string) bool) (savedIn string, err error) {
	p := d.plan
	local, err := d.SharedFiles()
	if err != nil {
		return "", err
	}
	for name := range shared {
		if !filepath.IsLocal(name) {
			return "", fmt.Errorf("the hosts' copy has a file outside the directory: %q", name)
		}
		if data, err := os.ReadFile(p.Path(name)); err == nil {
			local[name] = string(data)
		}
	}
	if err := p.ignoreInGit(); err != nil {
		return "", err
	}

	_, saveDir := p.retiredNames("local")
	for name, text := range local {
		_, isReplaced := shared[name]
		// The operator may have added such a file, and not applied it yet.
		isAddition := path.Dir(name) == "." || strings.HasPrefix(name, replacedDir+"/")
		switch {
		case isReplaced && shared[name] == text:
		case wasShared(name, text) && !isReplaced:
			err = os.Remove(p.Path(name))
		case wasShared(name, text), !isReplaced && isAddition:
		default:
			savedIn = p.Path(saveDir)
			err = p.write(path.Join(saveDir, name), []byte(text))
			if err == nil && !isReplaced {
				err = os.Remove(p.Path(name))
			}
		}
		if err != nil {
			return "", err
		}
		if !isReplaced {
			p.removeEmptyParents(name)
		}
	}

	if p.has(caFile) && !d.hasCAOf(shared) {
		// No host would accept the operator's certificate. EnsureOperator issues another.
		if err := os.RemoveAll(p.Path(adminName + ".pem")); err != nil {
			return "", err
		}
	}
	if err := p.writeAll(shared); err != nil {
		return "", err
	}
	return savedIn, cmp.Or(d.reread(), p.offerNodeCAKey(local["ca.key"]))
}

func (p *Plan) removeEmptyParents(name string) {
	dir := path.Dir(name)
	for dir != "." && os.Remove(p.Path(dir)) == nil {
		dir = path.Dir(dir)
	}
}

func (p *Plan) writeAll(files Files) error {
	for name, text := range files {
		if err := p.write(name, []byte(text)); err != nil {
			return err
		}
	}
	return nil
}

// offerNodeCAKey keeps a key as formerCAKey if it is that of the fleet's first CA. The fleet lacks
// it if another operator has rebuilt the directory from the hosts.
func (p *Plan) offerNodeCAKey(key string) error {
	cas := pki.ReadBundle(p.Path(caFile))
	if len(cas) < 2 || p.has(formerCAKey) || len(p.before.Trust.LockedOut) > 0 {
		return nil
	}
	if !isKeyOf(cas[0], key) {
		return nil
	}
	return p.write(formerCAKey, []byte(key))
}

func isKeyOf(ca *x509.Certificate, key string) bool {
	_, err := input.KeyPair([]byte(pki.Bundle{ca}.PEM()), []byte(key))
	return err == nil
}
