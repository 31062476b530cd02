// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
)

// fileEditor applies the flags of a later run to FleetFile. It edits the YAML nodes, which keeps
// the operator's comments.
type fileEditor struct {
	// layout is that of the file before the edit.
	*layout
	document yaml.Node
	request  Request

	// replaced is the host of --replace, or nil.
	replaced *placedHost
	// listed are the hosts that stay, and that the flags list.
	listed map[*placedHost]bool
	// newHosts are the items of --hosts that the file gains.
	newHosts []string
	// newWitnesses are the items of --witness that the file gains.
	newWitnesses []string
}

// applyFlags returns the text of FleetFile with the hosts that a request adds and replaces. The
// request's other flags must agree with the file, except that new hosts may have another command
// and target.
func (p *Plan) applyFlags(current *layout, text []byte, request Request) ([]byte, error) {
	e := &fileEditor{layout: current, request: request, replaced: current.host(request.Replace)}
	if err := yaml.Unmarshal(input.Text(text), &e.document); err != nil {
		return nil, err
	}
	if request.Replace != "" && (e.replaced == nil || len(current.hosts) == 1) {
		return nil, fmt.Errorf("--replace is %q: use a host that is in %s, and is not the only one",
			request.Replace, p.Path(FleetFile))
	}

	// Find the host that leaves, and those that come.
	if e.replaced != nil {
		p.replaced = e.replaced.ID
	}
	if err := e.classifyHosts(); err != nil {
		return nil, err
	}
	// Flags that list some existing hosts were probably meant to list all of them.
	for _, host := range current.hosts {
		if len(e.listed) > 0 && !e.listed[host] && host != e.replaced {
			p.warnf("%s is not listed, but stays in the cluster: if it is gone, run init with --replace %[1]s",
				host.Address)
		}
	}

	if err := e.checkOtherFlags(); err != nil {
		return nil, fmt.Errorf("%w: edit %s and run init without it, or use another --dir", err, p.Path(FleetFile))
	}
	if e.replaced == nil && len(e.newHosts) == 0 && len(e.newWitnesses) == 0 {
		return text, nil
	}

	e.set(e.editedList(e.Hosts, e.newHosts), "hosts")
	if len(e.Witness) > 0 || len(e.newWitnesses) > 0 {
		e.set(e.editedList(e.Witness, e.newWitnesses), "witness")
	}
	e.replaceHostSettings()
	e.replaceHostsInModels()
	e.addOverrides()
	return encodeYAML(&e.document), nil
}

// classifyHosts sorts the hosts of the flags into listed, newHosts and newWitnesses.
func (e *fileEditor) classifyHosts() error {
	e.listed = map[*placedHost]bool{}
	for i, text := range slices.Concat(e.request.Hosts, e.request.Witnesses) {
		witness := i >= len(e.request.Hosts)
		host := e.host(text)
		isNew := host == nil || host == e.replaced
		switch {
		case isNew && witness:
			e.newWitnesses = append(e.newWitnesses, text)
		case isNew:
			e.newHosts = append(e.newHosts, text)
		case e.listed[host]:
			return fmt.Errorf("host %s is listed twice", host.Address)
		case host.Witness != witness:
			return fmt.Errorf("host %s already has another role: add --replace %[1]s", host.Address)
		default:
			e.listed[host] = true
		}
	}
	return nil
}

// checkOtherFlags refuses a flag that is given, and differs from the file.
func (e *fileEditor) checkOtherFlags() error {
	given := e.request
	model, hasDefault := e.Models[hastate.DefaultGroup]
	differs := func(flag, inFile string) bool { return flag != "" && flag != inFile }
	commandDiffers := len(given.Command) > 0 && !slices.Equal(given.Command, model.Command)
	// addOverrides gives new hosts of the default group their own target and command.
	canOverride := len(e.newHosts) > 0 && hasDefault

	for _, flag := range []struct {
		name    string
		differs bool
	}{
		{"--preset", differs(given.Preset, model.Preset)},
		{"--model", differs(given.Model, model.Model)},
		{"--vip", differs(given.VIP, e.VIP)},
		{"--backup-to", differs(given.BackupTo, cmp.Or(e.BackupTo, noBackups))},
		{"--s3-endpoint", differs(given.S3Endpoint, e.S3Endpoint)},
		{"--single-primary", given.SinglePrimary && !model.SinglePrimary},
		{"--verbatim", given.Verbatim && !model.Verbatim},
		{"--target", !canOverride && differs(given.Target, model.Target)},
		{"the server's command", !canOverride && commandDiffers},
	} {
		if flag.differs {
			return errors.New(flag.name + " differs from the file")
		}
	}
	return nil
}

// isReplaced reports whether a name or an address stands for the host that leaves the file.
func (e *fileEditor) isReplaced(text string) bool {
	return e.replaced != nil && e.host(text) == e.replaced
}

// editedList returns a list of hosts without the replaced one, and with the added ones.
func (e *fileEditor) editedList(hosts, added []string) []string {
	remaining := slices.DeleteFunc(slices.Clone(hosts), e.isReplaced)
	return append(remaining, added...)
}

// replaceHostSettings gives the new hosts the blocks of the replaced one with the same role.
func (e *fileEditor) replaceHostSettings() {
	for hostKey, settings := range e.PerHost {
		if !e.isReplaced(hostKey) {
			continue
		}
		e.remove("per_host", hostKey)
		successors := e.newHosts
		if e.host(hostKey).Witness {
			successors = e.newWitnesses
		}
		for _, host := range successors {
			e.set(settings, "per_host", host)
		}
	}
}

// replaceHostsInModels gives the new hosts the place of the replaced one in each model.
func (e *fileEditor) replaceHostsInModels() {
	for group, model := range e.Models {
		if slices.ContainsFunc(model.Hosts, e.isReplaced) {
			e.set(e.editedList(model.Hosts, e.newHosts), "models", group, "hosts")
		}

		for hostKey, override := range model.PerHost {
			if !e.isReplaced(hostKey) {
				continue
			}
			e.remove("models", group, "per_host", hostKey)
			// An override with only a command or a target came from the flags that added the old
			// host, so the new hosts do not inherit it.
			hasBlocks := len(override.Gate)+len(override.Instance)+len(override.Node) > 0
			cameFromFlags := len(override.GPUs) == 0 && override.Replicas == 0 && len(override.Env) == 0 && !hasBlocks
			if cameFromFlags {
				continue
			}
			for _, host := range e.newHosts {
				e.set(override, "models", group, "per_host", host)
			}
		}
	}
}

// addOverrides gives the new hosts the command and the target of the flags, where those differ from
// the default group's.
func (e *fileEditor) addOverrides() {
	const group = hastate.DefaultGroup
	given := e.request
	model := e.Models[group]
	for _, host := range e.newHosts {
		if len(given.Command) > 0 && !slices.Equal(given.Command, model.Command) {
			e.set(given.Command, "models", group, "per_host", host, "command")
			if given.AllowExposed {
				e.set(true, "models", group, "allow_exposed")
			}
		}
		if given.Target != "" && given.Target != model.Target {
			e.set(given.Target, "models", group, "per_host", host, "target")
		}
	}
}

// set replaces the value at a path of keys, and adds the keys that are missing.
func (e *fileEditor) set(value any, path ...string) {
	node := e.document.Content[0]
	for _, key := range path {
		i := keyIndex(node, key)
		if i < 0 {
			// The node may be null, or may just have been added.
			node.Kind = yaml.MappingNode
			node.Tag = ""
			i = len(node.Content)
			node.Content = append(node.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: key}, &yaml.Node{})
		}
		node = node.Content[i+1]
	}

	// Encode overwrites the whole node, so its comment and its anchor are put back.
	old := *node
	_ = node.Encode(value) // it fails only for a type that it cannot encode
	node.Style = yaml.FlowStyle
	node.LineComment = old.LineComment
	node.Anchor = old.Anchor
}

// remove deletes the last key of a path, if it exists.
func (e *fileEditor) remove(path ...string) {
	node := e.document.Content[0]
	for depth, key := range path {
		i := keyIndex(node, key)
		if i < 0 {
			return
		}
		if depth == len(path)-1 {
			node.Content = slices.Delete(node.Content, i, i+2)
			return
		}
		node = node.Content[i+1]
	}
}

// keyIndex returns the index of a key in a mapping's Content, or -1. Its value is at the next
// index.
func keyIndex(mapping *yaml.Node, key string) int {
	for i := 0; i < len(mapping.Content); i += 2 {
		if mapping.Content[i].Value == key {
			return i
		}
	}
	return -1
}
