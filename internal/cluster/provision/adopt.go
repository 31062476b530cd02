// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
)

// oldHost is what adoption reads of a ConfigFile.
type oldHost struct {
	ID              string `yaml:"node_id"`
	Listen          string
	Advertise       string
	Profile         string
	Join            any
	BootstrapExpect int `yaml:"bootstrap_expect"`
	Replica         bool
	Instances       []struct{ Target, Version string }
	Child           struct{ Command []string }
}

// adopt returns the file that describes a directory of release 0.3.0, and sets the state of the
// last run to what that file generates. Whatever else the hosts' files have is then an edit by
// hand.
func (p *Plan) adopt(settingsText []byte) (text []byte, err error) {
	var s Settings
	if err := input.DecodeYAML(settingsText, &s); err != nil {
		return nil, fmt.Errorf("%s: %w", p.Path(stateFile), err)
	}
	p.before = state{Recipient: s.Recipient, Hosts: map[string]hostRecord{}}
	plain, configs, err := p.readOldHosts(s)
	if err != nil {
		return nil, err
	}
	// The operator has edited the hosts' files since, so they are more current than the settings.
	text = p.withEdits(plain, configs).text()
	l, err := newLayout(p.Path(FleetFile), text, p.before)
	if err != nil {
		text = plain.text()
		if l, err = newLayout("", text, p.before); err != nil {
			return nil, fmt.Errorf("%s: %w", p.Path(stateFile), err)
		}
	}
	if !slices.Equal(l.Models[hastate.DefaultGroup].Command, s.Command) {
		p.Warnings = append(p.Warnings, fmt.Sprintf(
			"%s has the server's command of the hosts, which differs from that in %s",
			FleetFile, stateFile,
		))
	}
	exposed := func(h *placedHost) bool { return h.ownServer() != nil && h.ownServer().exposure() != "" }
	if slices.ContainsFunc(l.hosts, exposed) { // new hosts must listen as the others do
		m := l.Models[hastate.DefaultGroup]
		m.AllowExposed = true
		l.Models[hastate.DefaultGroup] = m
		text = l.text()
	}
	p.next = state{Recipient: s.Recipient, KeyFiles: map[string]string{}}
	if err := p.render(l, "keepalived-0.3.0.conf.tmpl"); err != nil {
		return nil, err
	}
	p.before = p.next
	p.writes[p.unusedName(stateFile)] = string(settingsText)
	return text, nil
}

// readOldHosts records the hosts that have a directory, and returns the file that the settings
// stand for.
func (p *Plan) readOldHosts(s Settings) (f File, configs []oldHost, err error) {
	entries, err := os.ReadDir(p.dir)
	if err != nil {
		return f, nil, err
	}
	addresses := map[bool][]string{}
	for _, entry := range entries {
		path := p.Path(entry.Name(), ConfigFile)
		c := oldHost{}
		if !exists(path) {
			continue
		}
		data, err := os.ReadFile(path)
		err = cmp.Or(err, yaml.Unmarshal(input.Text(data), &c))
		address, _, addressErr := net.SplitHostPort(cmp.Or(c.Advertise, c.Listen))
		if err = cmp.Or(err, addressErr); err != nil {
			return f, nil, fmt.Errorf("%s: %w", path, err)
		}
		if c.ID != entry.Name() { // it is a copy
			continue
		}
		if h, _ := parseHost(address); h.ID != c.ID {
			p.Warnings = append(p.Warnings, fmt.Sprintf(
				"%s names the node %s by its ID, although it has moved to %s: use that address in the commands below",
				FleetFile, c.ID, address,
			))
			address = c.ID
		}
		record := hostRecord{
			Voter:           !c.Replica,
			Join:            []string{},
			BootstrapExpect: c.BootstrapExpect,
			Verbatim:        c.Child.Command,
		}
		if items, ok := c.Join.([]any); ok {
			for _, item := range items {
				record.Join = append(record.Join, fmt.Sprint(item))
			}
		}
		witness := len(c.Instances) == 0
		p.before.Hosts[c.ID] = record
		addresses[witness] = append(addresses[witness], address)
		if !witness {
			configs = append(configs, c)
		}
	}
	if len(configs) == 0 {
		return f, nil, fmt.Errorf(
			"%s has no directory of a host with a model server: put them back, or use another --dir",
			p.dir,
		)
	}
	return Request{Settings: s, Hosts: addresses[false], Witnesses: addresses[true]}.file(), configs, nil
}

// withEdits takes the profile, the keys, and each server's command, target and variables from the
// hosts.
func (p *Plan) withEdits(f File, configs []oldHost) File {
	m := f.Models[hastate.DefaultGroup]
	first := configs[0]
	f.Profile = first.Profile
	m.Command = first.Child.Command
	m.Version = first.Instances[0].Version
	m.PerHost = map[string]Placement{}
	variables := func(c oldHost) map[string]string {
		env := map[string]string{}
		for _, pair := range p.readPairs(c.ID, envFile, "=") {
			if plainValue.MatchString(pair[1]) && len(c.Child.Command) > 0 && !strings.HasPrefix(pair[0], "HANODE_") {
				env[pair[0]] = pair[1]
			}
		}
		return env
	}
	m.Env = variables(first)
	for _, c := range configs {
		own := variables(c)
		maps.DeleteFunc(m.Env, func(name, value string) bool {
			other, ok := own[name]
			return !ok || other != value
		})
	}
	for i, c := range configs {
		own := Placement{Env: variables(c)}
		maps.DeleteFunc(own.Env, func(name, _ string) bool {
			_, shared := m.Env[name]
			return shared
		})
		if !slices.Equal(c.Child.Command, m.Command) {
			own.Command = c.Child.Command
		}
		derived := server{
			Model: Model{
				Preset:  m.Preset,
				Command: c.Child.Command,
				Env:     variables(c),
				Target:  m.Target,
				Version: m.Version,
			},
		}
		_ = derived.complete(true)
		if derived.Target != c.Instances[0].Target {
			own.Target = c.Instances[0].Target
		}
		if len(own.Command)+len(own.Env)+len(own.Target) > 0 {
			m.PerHost[f.Hosts[i]] = own
		}
	}
	f.Models = map[string]Model{hastate.DefaultGroup: m}
	f.Keys = map[string]clientEntry{}
	inFile, _ := os.ReadFile(p.Path(ClientKeyFile)) // the operator may have moved it away
	for _, pair := range p.readPairs(first.ID, gateKeysFile, ": ") {
		if pair[1] == strings.TrimSpace(string(inFile)) {
			f.Keys[pair[0]] = f.Keys[pair[0]].with(ClientKeyFile)
		} else if keyText.MatchString(pair[1]) && len(pair[1]) >= minKeyLength {
			f.Keys[pair[0]] = f.Keys[pair[0]].with(pair[1])
		}
	}
	return f
}

// readPairs returns the names and values in a host's file, which may be missing.
func (p *Plan) readPairs(host, name, separator string) (pairs [][2]string) {
	data, _ := os.ReadFile(p.Path(host, name))
	for _, line := range lines(string(data)) {
		if name, value, ok := strings.Cut(line, separator); ok && keyName.MatchString(name) {
			pairs = append(pairs, [2]string{name, value})
		}
	}
	return pairs
}
