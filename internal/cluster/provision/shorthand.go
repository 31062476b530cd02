// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
)

// Settings are the flags that stand for a file with one model. Release 0.3.0 kept them in
// stateFile.
type Settings struct {
	Preset        string   `yaml:"preset"`
	Command       []string `yaml:"command"`
	Target        string   `yaml:"target"`
	Model         string   `yaml:"model"`
	SinglePrimary bool     `yaml:"single_primary"`
	VIP           string   `yaml:"vip"`
	BackupTo      string   `yaml:"backup_to"`
	S3Endpoint    string   `yaml:"s3_endpoint"`
	// Founders and Recipient are no flags.
	Founders  []string `yaml:"founders"`
	Recipient string   `yaml:"backup_recipient"`
}

func (r Request) file() File {
	m := Model{
		Preset:        r.Preset,
		Command:       r.Command,
		Target:        r.Target,
		Model:         r.Model,
		SinglePrimary: r.SinglePrimary,
		AllowExposed:  r.AllowExposed,
		Verbatim:      r.Verbatim,
	}
	return File{
		Version:    fileVersion,
		Hosts:      r.Hosts,
		Witness:    r.Witnesses,
		VIP:        r.VIP,
		BackupTo:   r.BackupTo,
		S3Endpoint: r.S3Endpoint,
		Models:     map[string]Model{hastate.DefaultGroup: m},
	}
}

func (f File) text() []byte {
	return append([]byte("# The deployment. After a change, run `hactl apply --dir DIR`.\n"), encodeYAML(f)...)
}

func encodeYAML(value any) []byte {
	var text bytes.Buffer
	encoder := yaml.NewEncoder(&text)
	encoder.SetIndent(2)
	_ = encoder.Encode(value) // it fails only for a type that it cannot encode
	return text.Bytes()
}

// fileEditor applies the flags of a later run to the file, and keeps its comments.
type fileEditor struct {
	*layout
	doc     yaml.Node
	changed bool
}

// set replaces the value at a path. Without a value it removes the key.
func (e *fileEditor) set(value any, path ...string) {
	mapping := e.doc.Content[0]
	for depth, key := range path {
		i := 0
		for i < len(mapping.Content) && mapping.Content[i].Value != key {
			i += 2
		}
		switch {
		case value == nil && i == len(mapping.Content):
			return
		case value == nil && depth == len(path)-1:
			mapping.Content = slices.Delete(mapping.Content, i, i+2)
			return
		case i == len(mapping.Content):
			mapping.Kind = yaml.MappingNode
			mapping.Tag = ""
			mapping.Content = append(mapping.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: key}, &yaml.Node{})
		}
		mapping = mapping.Content[i+1]
	}
	old := *mapping
	_ = mapping.Encode(value) // as in encodeYAML
	mapping.Style = yaml.FlowStyle
	mapping.LineComment = old.LineComment
	mapping.Anchor = old.Anchor
	e.changed = true
}

// applyFlags returns the file with the hosts that r adds and replaces. Its other flags must agree
// with the file, except that new hosts may have their own command and target.
func (p *Plan) applyFlags(l *layout, text []byte, r Request) ([]byte, error) {
	e := &fileEditor{layout: l}
	added := []string{}
	if err := yaml.Unmarshal(input.Text(text), &e.doc); err != nil {
		return nil, err
	}
	old := l.host(r.Replace)
	if r.Replace != "" && (old == nil || len(l.hosts) == 1) {
		return nil, fmt.Errorf("--replace is %q: use a host that is in %s, and is not the only one",
			r.Replace, p.Path(FleetFile))
	}
	deleted := p.deletedHosts(l, r)
	e.changed = len(deleted) > 0
	isOld := func(text string) bool { return old != nil && l.host(text) == old || deleted[l.host(text)] }
	lists := map[bool][]string{
		false: slices.DeleteFunc(slices.Clone(l.Hosts), isOld),
		true:  slices.DeleteFunc(slices.Clone(l.Witness), isOld),
	}
	listed := map[*placedHost]bool{}
	for i, text := range slices.Concat(r.Hosts, r.Witnesses) {
		h := l.host(text)
		witness := i >= len(r.Hosts)
		switch {
		case h == nil || h == old:
			lists[witness] = append(lists[witness], text)
			e.changed = true
			if !witness {
				added = append(added, text)
			}
		case listed[h]:
			return nil, fmt.Errorf("host %s is listed twice", h.Address)
		case h.Witness != witness:
			return nil, fmt.Errorf("host %s already has another role: add --replace %[1]s", h.Address)
		default:
			listed[h] = true
		}
	}
	for _, h := range l.hosts {
		if len(listed) > 0 && !listed[h] && h != old && !deleted[h] {
			p.Warnings = append(p.Warnings, fmt.Sprintf(
				"%s is not listed, but stays in the cluster: if it is gone, run init with --replace %[1]s",
				h.Address,
			))
		}
	}
	if err := e.compare(r, len(added) > 0); err != nil {
		return nil, fmt.Errorf("%w: edit %s and run init without it, or use another --dir", err, p.Path(FleetFile))
	}
	if !e.changed && old == nil {
		return text, nil
	}
	e.set(lists[false], "hosts")
	if len(lists[true])+len(l.Witness) > 0 {
		e.set(lists[true], "witness")
	}
	if old != nil {
		p.replaced = old.ID
	}
	e.inherit(isOld, added)
	e.override(r, added)
	return encodeYAML(&e.doc), nil
}

// deletedHosts returns the hosts that have lost their directory, if the flags list the others and
// not them. That is how release 0.3.0 dropped a host.
func (p *Plan) deletedHosts(l *layout, r Request) map[*placedHost]bool {
	listed := map[*placedHost]bool{}
	deleted := map[*placedHost]bool{}
	for _, text := range slices.Concat(r.Hosts, r.Witnesses) {
		listed[l.host(text)] = true
	}
	for _, h := range l.hosts {
		if _, known := p.before.Hosts[h.ID]; known && !listed[h] && !exists(p.Path(h.ID)) {
			deleted[h] = true
		}
	}
	if !slices.ContainsFunc(l.hosts, func(h *placedHost) bool { return listed[h] && exists(p.Path(h.ID)) }) {
		return nil
	}
	return deleted
}

func (e *fileEditor) compare(given Request, newHosts bool) error {
	m, simple := e.Models[hastate.DefaultGroup]
	differs := func(now, before string) bool { return now != "" && now != before }
	for _, flag := range []struct {
		name    string
		changed bool
	}{
		{"--preset", differs(given.Preset, m.Preset)},
		{"--model", differs(given.Model, m.Model)},
		{"--vip", differs(given.VIP, e.VIP)},
		{"--backup-to", differs(given.BackupTo, e.BackupTo)},
		{"--s3-endpoint", differs(given.S3Endpoint, e.S3Endpoint)},
		{"--single-primary", given.SinglePrimary && !m.SinglePrimary},
		{"--verbatim", given.Verbatim && !m.Verbatim},
		{"--target", (!newHosts || !simple) && differs(given.Target, m.Target)},
		{
			"the server's command",
			(!newHosts || !simple) && len(given.Command) > 0 && !slices.Equal(given.Command, m.Command),
		},
	} {
		if flag.changed {
			return errors.New(flag.name + " differs from the file")
		}
	}
	return nil
}

// inherit gives the new hosts the place of a replaced one in each model.
func (e *fileEditor) inherit(isOld func(string) bool, added []string) {
	for group, m := range e.Models {
		if slices.ContainsFunc(m.Hosts, isOld) {
			e.set(append(slices.DeleteFunc(slices.Clone(m.Hosts), isOld), added...), "models", group, "hosts")
		}
		for text, placement := range m.PerHost {
			if !isOld(text) {
				continue
			}
			e.set(nil, "models", group, "per_host", text)
			// Otherwise it is from the flags that added the host.
			if len(placement.GPUs)+placement.Replicas+len(placement.Env) > 0 {
				for _, host := range added {
					e.set(placement, "models", group, "per_host", host)
				}
			}
		}
	}
}

// override gives the new hosts the command and the target of the flags.
func (e *fileEditor) override(r Request, added []string) {
	m := e.Models[hastate.DefaultGroup]
	for _, host := range added {
		if len(r.Command) > 0 && !slices.Equal(r.Command, m.Command) {
			e.set(r.Command, "models", hastate.DefaultGroup, "per_host", host, "command")
			if r.AllowExposed {
				e.set(true, "models", hastate.DefaultGroup, "allow_exposed")
			}
		}
		if cmp.Or(r.Target, m.Target) != m.Target {
			e.set(r.Target, "models", hastate.DefaultGroup, "per_host", host, "target")
		}
	}
}
