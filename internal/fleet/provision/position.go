// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"fmt"
	"strings"

	"go.yaml.in/yaml/v3"
)

// position is the place of a value in FleetFile. It gives an error its line and its key.
type position struct {
	// file is empty if flags have set the values. Errors then name the flag.
	file string
	// path has the keys that lead to the value, joined by dots.
	path string
	// line is that of the value or, if it is missing, of the closest parent that exists.
	line int
	// node is nil if the value is missing.
	node *yaml.Node
}

// present reports whether the file has the value, even as an empty one.
func (p position) present() bool { return p.node != nil }

// key returns the position of a mapping's value.
func (p position) key(name string) position {
	child := position{file: p.file, path: strings.TrimPrefix(p.path+"."+name, "."), line: p.line}
	if !p.present() {
		return child
	}

	// Most keys stand in the mapping itself. Decoding it for each would take cubic time in all.
	if value := valueOf(p.node, name); value != nil {
		child.node = cmp.Or(value.Alias, value)
		child.line = p.node.Content[keyIndex(p.node, name)].Line // a nested value starts on a later one
		return child
	}

	// Decoding resolves merge keys.
	var values map[string]yaml.Node
	if err := p.node.Decode(&values); err != nil {
		return child
	}
	if value, ok := values[name]; ok {
		child.node = cmp.Or(value.Alias, &value)
		child.line = value.Line
	}
	return child
}

// item returns the position of a list, with the line of one of its items.
func (p position) item(i int) position {
	if p.present() && i < len(p.node.Content) {
		p.line = p.node.Content[i].Line
	}
	return p
}

// errorf returns an error that begins with the position.
func (p position) errorf(format string, args ...any) error {
	err := fmt.Errorf(format, args...)
	if p.file != "" {
		return fmt.Errorf("%s: line %d: %s: %w", p.file, p.line, p.path, err)
	}

	// Without a file, name the flag. It is spelled like its key. The command has no flag.
	lastKey := p.path[strings.LastIndex(p.path, ".")+1:]
	flag := "--" + strings.ReplaceAll(lastKey, "_", "-")
	flag = strings.Replace(flag, "--command", "the server's command", 1)
	return fmt.Errorf("%s: %w", flag, err)
}
