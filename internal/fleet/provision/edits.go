// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Generated files are not edited. This file finds the edits that a run would lose, and
// edit_advice.go says what to write in FleetFile instead.

// ErrEdited is the refusal of a directory whose generated files have been edited.
var ErrEdited = errors.New("generated files were edited by hand")

// editedFile is a generated file that the directory has with other content.
type editedFile struct {
	host *placedHost
	// server is the one that the file was for, or nil.
	server *server
	// oldSlot is that server's slot in the last run.
	oldSlot int
	// name is the file's path in the host's directory.
	name string
	// generated is what the last run wrote, and existing is what the directory has.
	generated string
	existing  string
}

// edit is one value that has been changed, added or removed.
type edit struct {
	// name is the setting's name, a variable or a client.
	name string
	// keys lead to the place for value in FleetFile. They are nil if there is none.
	keys  []string
	value *yaml.Node
	// advice says what to do if keys is nil.
	advice string
}

// refuseEdits returns an error if a generated file has an edit that FleetFile does not replace.
func (p *Plan) refuseEdits() error {
	var problems []string
	lines := &yaml.Node{Kind: yaml.MappingNode}
	for _, host := range p.layout.hosts {
		for _, file := range p.editedFiles(host) {
			for _, e := range file.edits() {
				problem := fmt.Sprintf("%s: %s", p.Path(host.ID, file.name), e.name)
				if e.keys == nil {
					problem += ": " + e.advice
				} else {
					setValue(lines, e.keys, e.value)
				}
				problems = append(problems, problem)
			}
		}
	}
	if problems == nil {
		return nil
	}

	if len(lines.Content) > 0 {
		problems = append(problems, "merge these lines into "+p.Path(FleetFile)+
			" (for all hosts, leave per_host and the host out):",
			strings.TrimSpace(string(encodeYAML(inBlockStyle(lines)))))
	}
	return fmt.Errorf("%w:\n%s", ErrEdited, strings.Join(problems, "\n"))
}

// editedFiles returns the files of a host that are neither as they were generated, nor about to leave.
func (p *Plan) editedFiles(host *placedHost) (edited []editedFile) {
	before := p.before.Hosts[host.ID]
	if before.isEmpty() || host.ID == p.replaced {
		return nil
	}
	generated := Files{envFile: ""} // the operator may have added one
	maps.Copy(generated, before.Files)

	for _, name := range slices.Sorted(maps.Keys(generated)) {
		existing, err := readText(p.Path(host.ID, name))
		_, stays := host.Files[name]
		if err != nil || existing == generated[name] || !stays && name != envFile {
			continue // compareFiles reports a file that it cannot read
		}
		file := editedFile{host: host, name: name, generated: generated[name], existing: existing}
		for _, s := range host.servers {
			if record, known := before.Servers[s.Name]; known && path.Clean(record.dir(s.Name)) == path.Dir(name) {
				file.server = s
				file.oldSlot = record.Slot
			}
		}
		edited = append(edited, file)
	}
	return edited
}

// edits returns the values that differ from both what was generated and what this run generates.
func (f editedFile) edits() (edits []edit) {
	generated := valuesIn(f.name, f.generated)
	existing := valuesIn(f.name, f.existing)
	next := valuesIn(f.name, f.host.Files[f.name])
	// A server that leaves the host's own node takes its settings and variables along.
	if f.server != nil && path.Dir(f.name) == "." {
		for name, value := range valuesIn(f.name, f.host.Files[path.Join(f.server.Name, f.name)]) {
			if f.name != ConfigFile || (setting{keys: []string{name}}).isUnder(instanceBlock, "node.child") {
				next[name] = value
			}
		}
	}

	names := maps.Clone(generated)
	maps.Copy(names, existing)
	for _, name := range slices.Sorted(maps.Keys(names)) {
		value := existing[name]
		if sameValue(value, generated[name]) || sameValue(value, next[name]) {
			continue
		}
		// FleetFile cannot always give the very same value: a list gets more items, a command more
		// flags, and a file another name.
		isRewritten := !sameValue(generated[name], next[name]) && f.isReplacedBy(name, value, next[name])
		if !isRewritten {
			edits = append(edits, f.describeEdit(name, generated[name], value))
		}
	}
	return edits
}

// isReplacedBy reports whether a changed value from FleetFile stands for an edited one.
func (f editedFile) isReplacedBy(name string, edited, next *yaml.Node) bool {
	switch {
	case edited == nil || next == nil:
		return edited == nil // any new value settles a removal
	case name == commandSetting && f.server != nil:
		command := f.withPlaceholders(itemsOf(edited))
		isPart := isSubsequence(f.server.writtenCommand, command) ||
			isSubsequence(f.server.writtenCommand, itemsOf(edited))
		for i, word := range command {
			command[i] = f.server.placeholders().Replace(word)
		}
		return isPart && isSubsequence(command, f.server.Command)
	case edited.Kind == yaml.SequenceNode:
		isMissing := func(item string) bool { return !slices.Contains(itemsOf(next), item) }
		return !slices.ContainsFunc(itemsOf(edited), isMissing)
	}
	return strings.HasPrefix(next.Value, copyPrefix)
}

// isSubsequence reports whether whole has all words of part, in their order.
func isSubsequence(part, whole []string) bool {
	for _, word := range whole {
		if len(part) > 0 && part[0] == word {
			part = part[1:]
		}
	}
	return len(part) == 0
}

// wholeFile names the one value of a file that has no settings, or that cannot be parsed.
const wholeFile = "its content"

// valuesIn returns what a generated file says, by name, without its comments and its order.
func valuesIn(name, text string) map[string]*yaml.Node {
	values := map[string]*yaml.Node{}
	switch path.Base(name) {
	case ConfigFile:
		var document yaml.Node
		if yaml.Unmarshal([]byte(text), &document) != nil {
			values[wholeFile] = newString(text)
		}
		for _, root := range document.Content {
			addSettings(values, nodeBlock, detach(root))
		}
	case envFile:
		for variable, value := range variablesIn(text) {
			values[variable] = newString(value)
		}
	case GateKeysFile:
		for _, line := range splitLines(text) {
			if words := strings.Fields(line); len(words) > 1 && !strings.HasPrefix(line, "#") {
				client := strings.TrimSuffix(words[0], ":")
				if values[client] == nil {
					values[client] = &yaml.Node{Kind: yaml.SequenceNode}
				}
				values[client].Content = append(values[client].Content, newString(strings.Join(words[1:], " ")))
			}
		}
	case KeepalivedFile:
		rest := ""
		for _, line := range splitLines(text) {
			line, _, _ = strings.Cut(line, "#")
			if words := strings.Fields(line); len(words) == 2 && keepalivedKeys[words[0]] != "" {
				values[words[0]] = &yaml.Node{Kind: yaml.ScalarNode, Value: words[1]}
			} else {
				rest += strings.Join(words, "")
			}
		}
		values[wholeFile] = newString(rest)
	default:
		values[wholeFile] = newString(strings.Join(splitLines(text), "\n"))
	}
	return values
}

// addSettings adds the values in a part of a ConfigFile, under the names that settings have.
func addSettings(values map[string]*yaml.Node, name string, node *yaml.Node) {
	switch {
	case name == "node.gate":
		addSettings(values, gateBlock, node)
	case name == "node.instances" && len(node.Content) == 1:
		addSettings(values, instanceBlock, node.Content[0])
	case node.Kind == yaml.MappingNode:
		for pair := range slices.Chunk(node.Content, 2) {
			addSettings(values, name+"."+pair[0].Value, pair[1])
		}
	default:
		values[name] = node
	}
}

// sameValue compares two values, which may be nil, without regard to quotes.
func sameValue(a, b *yaml.Node) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.Kind == b.Kind && a.Value == b.Value && slices.EqualFunc(a.Content, b.Content, sameValue)
}

// itemsOf returns the text of each item of a list, which may be nil.
func itemsOf(list *yaml.Node) (items []string) {
	if list == nil {
		return nil
	}
	for _, item := range list.Content {
		if item.Kind == yaml.ScalarNode {
			items = append(items, item.Value)
		} else {
			items = append(items, string(encodeYAML(item)))
		}
	}
	return items
}
