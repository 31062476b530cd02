// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"path"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

const commandSetting = "node.child.command"

// keepalivedKeys are the keys of FleetFile for those of KeepalivedFile.
var keepalivedKeys = map[string]string{"interface": "vip_interface", "virtual_router_id": "vip_router_id"}

// describeEdit says how FleetFile can give a value, which is nil if the operator has removed it. It
// shows no secret.
func (f editedFile) describeEdit(name string, generated, value *yaml.Node) edit {
	e := edit{name: name, value: value}
	switch base := path.Base(f.name); {
	case value == nil:
		e.advice = "it was removed, so give it the value that you want in " + FleetFile
	case base == KeepalivedFile && name == wholeFile:
		e.advice = "for other settings than vip_interface and vip_router_id, remove vip, and run keepalived yourself"
	case name == wholeFile:
		e.advice = "change " + FleetFile + ", or the file that it names"
	case base == KeepalivedFile && name == "interface":
		e.keys = f.hostKeys(keepalivedKeys[name])
	case base == KeepalivedFile:
		e.keys = []string{keepalivedKeys[name]}
	case base == GateKeysFile:
		e.advice = "list that client's keys and limits under keys, as in 'keys: {default: client-key, " +
			name + ": {file: PATH}}'"
	case base == envFile:
		f.describeVariable(&e)
	default:
		f.describeSetting(&e, generated)
	}
	return e
}

func (f editedFile) describeVariable(e *edit) {
	switch {
	case strings.HasPrefix(e.name, "HANODE_"):
		e.advice = "put its key from 'hanode config' under node, gate or instance"
	case f.server == nil:
		e.advice = "this node has no model server, so set the variable with 'systemctl edit hanode' on the host"
	default:
		e.keys = f.serverKeys("env", e.name)
		if secretName.MatchString(e.name) || !plainSetting.MatchString(e.value.Value) {
			e.value = &yaml.Node{Kind: yaml.MappingNode, Style: yaml.FlowStyle}
			setValue(e.value, []string{"env"}, newString(e.name))
			e.name += " (export it with its value before you apply)"
		}
	}
}

func (f editedFile) describeSetting(e *edit, generated *yaml.Node) {
	s := setting{keys: strings.Split(e.name, ".")}
	for name, advice := range ownedSettings {
		if s.isUnder(name) {
			e.advice = advice
		}
	}

	switch {
	case e.name == commandSetting && f.server != nil:
		e.keys = f.serverKeys("command")
		e.value = f.commandToShow(itemsOf(e.value))
		if strings.Contains(string(encodeYAML(e.value)), hidden) {
			e.name += " (write the secret in place of " + hidden + ")"
		}
	case e.name == "node.profile":
		e.keys = []string{"profile"}
	case e.advice != "":
	case e.name == "gate.routes":
		e.advice = "put a route's settings under its model's gate, and a route of your own under gate.routes"
	case s.isUnder("gate.allow_paths", "gate.deny_paths"):
		// These go in front of what is generated.
		e.keys = s.keys
		e.value = asList(detach(e.value))
		e.value.Content = slices.DeleteFunc(e.value.Content, func(item *yaml.Node) bool {
			return slices.Contains(itemsOf(generated), item.Value)
		})
	case s.isUnder(instanceBlock, "node.child") && f.server != nil, f.isOfServerNode() && !s.isShared():
		e.keys = f.serverKeys(s.keys...)
	default:
		e.keys = f.hostKeys(s.keys...)
	}
}

// isOfServerNode reports whether the file is in a server's subdirectory.
func (f editedFile) isOfServerNode() bool { return f.server != nil && path.Dir(f.name) != "." }

// hostKeys returns the keys that lead to a value for the file's host.
func (f editedFile) hostKeys(keys ...string) []string {
	return slices.Concat([]string{"per_host", f.host.Address}, keys)
}

// serverKeys returns the keys that lead to a value for the model of the file's server, on its host.
func (f editedFile) serverKeys(keys ...string) []string {
	return slices.Concat([]string{"models", f.server.Group}, f.hostKeys(keys...))
}

// withPlaceholders returns a command with {port} in place of the port of the server's earlier slot.
func (f editedFile) withPlaceholders(command []string) (words []string) {
	port := portsOfSlot(f.oldSlot).first
	for _, word := range command {
		if word == port || strings.HasSuffix(word, ":"+port) || strings.HasSuffix(word, "="+port) {
			word = strings.TrimSuffix(word, port) + "{port}"
		}
		words = append(words, word)
	}
	return words
}

// commandToShow returns an edited command for FleetFile, without its secrets.
func (f editedFile) commandToShow(command []string) *yaml.Node {
	var words []string
	for _, word := range f.withPlaceholders(command) {
		words = append(words, quoteYAML(word))
	}
	var document yaml.Node
	if yaml.Unmarshal([]byte(hideSecrets("command: ["+strings.Join(words, ", ")+"]")), &document) != nil {
		return newString(hidden)
	}
	return valueOf(document.Content[0], "command")
}

// inBlockStyle gives each key of a mapping, and of the mappings below it, a line of its own.
func inBlockStyle(node *yaml.Node) *yaml.Node {
	if node.Kind == yaml.MappingNode {
		node.Style = 0
		for _, child := range node.Content {
			inBlockStyle(child)
		}
	}
	return node
}
