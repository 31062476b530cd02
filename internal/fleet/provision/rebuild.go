// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/status/revision"
)

// Rebuild writes the directory of a fleet whose hosts have no copy of it. installed has the files
// of each host, by its ID. The CA's key is not on the hosts, so the directory gets a second CA.
//
// What all hosts get is taken only from a majority, so that one host cannot plant a CA or a key.
func (d *Directory) Rebuild(installed map[string]Files, formed bool) error {
	p := d.plan
	trusted, agreed := d.agreedFile(installed, caFile)
	keys, keysAgreed := d.agreedFile(installed, GateKeysFile)
	if !agreed || !keysAgreed {
		return errors.New("no majority of the hosts has the same CA and the same client keys")
	}
	if err := d.checkAllListed(installed); err != nil {
		return err
	}
	// After a lockout, the hosts list their nodes' certificates, and not the CA that clients need.
	if slices.ContainsFunc(pki.ParseBundle(trusted), auth.HasNodeRole) {
		return errors.New("the fleet has an unfinished lockout, so it needs its directory or the hosts' copy")
	}

	files := Files{caFile: trusted}
	if credentials, _ := d.agreedFile(installed, credentialsFile); credentials != "" && !p.has(credentialsFile) {
		files[credentialsFile] = credentials
	}
	p.next = state{
		Version:          stateVersion,
		GeneratorVersion: generatorVersion,
		KeyFiles:         p.keyFilesOf(keys),
		Hosts:            map[string]hostRecord{},
		Formed:           formed,
		Rebuilt:          true,
	}
	for name, key := range p.next.KeyFiles {
		files[name] = key + "\n"
	}
	for _, host := range d.Hosts {
		if installed[host.ID] == nil {
			continue
		}
		p.next.Hosts[host.ID] = rebuildRecord(host, installed[host.ID])
		for name, text := range installed[host.ID] {
			if filepath.IsLocal(name) {
				files[path.Join(host.ID, name)] = text
			}
		}
	}
	if err := p.ignoreInGit(); err != nil {
		return err
	}
	hasKey := p.hasKeyOf(pki.ParseBundle(trusted))
	if err := p.retireOwnFiles(files, hasKey); err != nil {
		return err
	}
	if err := p.writeAll(files); err != nil {
		return err
	}
	if !hasKey {
		if err := pki.AddCA(p.dir, caLifetime); err != nil {
			return err
		}
		p.next.Trust.InUse = trusted
		p.next.Trust.remember(pki.ReadBundle(p.Path(caFile)))
	}
	return cmp.Or(p.writeState(), d.reread())
}

// hasKeyOf reports whether ca.key belongs to one of these CAs.
func (p *Plan) hasKeyOf(cas pki.Bundle) bool {
	key, _ := os.ReadFile(p.Path("ca.key")) // it may be missing
	return slices.ContainsFunc(cas, func(ca *x509.Certificate) bool { return isKeyOf(ca, string(key)) })
}

// retireOwnFiles moves away what Rebuild would overwrite, unless an earlier Rebuild has written it.
func (p *Plan) retireOwnFiles(next Files, keepsKey bool) error {
	if p.before.Rebuilt {
		return nil
	}
	for name, text := range next {
		if data, err := os.ReadFile(p.Path(name)); err == nil && string(data) != text {
			p.retire(name, "replaced")
		}
	}
	if !keepsKey {
		p.retire("ca.key", "replaced")
	}
	return p.moveRetired()
}

// agreedFile returns the content that a file has on most of the fleet's hosts.
func (d *Directory) agreedFile(installed map[string]Files, name string) (text string, agreed bool) {
	votes := map[string]int{}
	for _, files := range installed {
		votes[files[name]]++
		if votes[files[name]] > len(d.Hosts)/2 {
			return files[name], true
		}
	}
	return "", false
}

// checkAllListed refuses a FleetFile that lacks a host of the last revision, because no run would
// remove that host.
func (d *Directory) checkAllListed(installed map[string]Files) error {
	var revisions []revision.Revision
	for _, files := range installed {
		revisions = append(revisions, revision.Parse([]byte(files[revision.File])))
	}
	for _, id := range slices.Sorted(maps.Keys(revision.Newest(revisions...).Hosts)) {
		if !slices.ContainsFunc(d.Hosts, func(host Host) bool { return host.ID == id }) {
			return fmt.Errorf("the fleet has the host %q, and %s does not: list it for the first apply", id, FleetFile)
		}
	}
	return nil
}

// keyFilesOf returns state.KeyFiles for the content of a GateKeysFile. That has each client's keys
// in the order of FleetFile.
func (p *Plan) keyFilesOf(keys string) map[string]string {
	byClient := keysByClient(keys)
	entries := p.Keys
	if len(entries) == 0 {
		entries = map[string]clientEntry{defaultKeyName: clientEntry{}.with(ClientKeyFile)}
	}
	files := map[string]string{}
	for name, entry := range entries {
		for i, item := range entry.Keys {
			if item.bare && keyFileName.MatchString(item.Value) && i < len(byClient[name]) {
				files[item.Value] = byClient[name][i]
			}
		}
	}
	return files
}

// rebuildRecord returns the state that has generated a host's files.
func rebuildRecord(host Host, installed Files) hostRecord {
	var config struct {
		Join            []string
		Replica         bool
		BootstrapExpect int `yaml:"bootstrap_expect"`
	}
	_ = yaml.Unmarshal([]byte(installed[ConfigFile]), &config) // the host then differs from FleetFile
	record := hostRecord{
		Host:            host,
		Voter:           !config.Replica,
		Join:            config.Join,
		BootstrapExpect: config.BootstrapExpect,
		Servers:         map[string]serverRecord{},
		Files:           maps.Clone(installed),
	}
	maps.DeleteFunc(record.Files, func(name, _ string) bool {
		isCertificate := path.Ext(name) == ".key" || path.Ext(name) == ".pem" && path.Base(name) != serverCAFile
		return isCertificate || name == revision.File
	})

	for _, server := range installed.ServerConfigs() {
		_, port, _ := net.SplitHostPort(installed.nodeFile(server.Dir).Listen)
		number, _ := strconv.Atoi(port)
		slot := min(max(number-grpcBasePort, 0), maxSlot)
		name := server.Dir
		if name == "" {
			name = server.Group + "-1"
		}
		asInstalled := strings.Join(server.Command, " ") + server.Env
		record.Servers[name] = serverRecord{
			Group:        server.Group,
			Slot:         slot,
			Kept:         keptFlagsOf(server.Command),
			HasSlotPorts: strings.Contains(asInstalled, portsOfSlot(slot).first),
		}
		record.LastSlot = max(record.LastSlot, slot)
	}
	return record
}

// completedLine matches the lines in which a rebuilt directory differs from its hosts anyway.
var completedLine = regexp.MustCompile(`(?m)^\s*(?:interface |recipients: ).*$`)

// MatchesRebuiltHosts reports whether the directory comes from Rebuild, and FleetFile gives its
// hosts the files that they have.
func (p *Plan) MatchesRebuiltHosts() bool {
	same := func(a, b string) bool {
		return completedLine.ReplaceAllString(a, "") == completedLine.ReplaceAllString(b, "")
	}
	for id, host := range p.before.Hosts {
		for name, text := range p.next.Hosts[id].Files {
			if !same(host.Files[name], text) {
				return false
			}
		}
	}
	return p.before.Rebuilt
}
