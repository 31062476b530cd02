// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/input"
)

// overlay changes values in a generated ConfigFile. It keeps all other lines as they are, so that
// the operator's edits of those still merge. A node without a line number is one that it has added.
type overlay struct {
	lines []string
	root  *yaml.Node
}

func newOverlay(text string) (*overlay, error) {
	var document yaml.Node
	if err := yaml.Unmarshal([]byte(text), &document); err != nil {
		return nil, err
	}
	return &overlay{lines: strings.Split(strings.TrimSuffix(text, "\n"), "\n"), root: document.Content[0]}, nil
}

// valueOf returns the value of a mapping's key. It returns nil if there is none, or no mapping.
func valueOf(mapping *yaml.Node, key string) *yaml.Node {
	if mapping == nil || mapping.Kind != yaml.MappingNode {
		return nil
	}
	if i := keyIndex(mapping, key); i >= 0 {
		return mapping.Content[i+1]
	}
	return nil
}

// valuesOf returns the values of a mapping, including those that it merges with <<.
func valuesOf(mapping *yaml.Node) (values map[string]yaml.Node) {
	_ = mapping.Decode(&values) // parseFile has refused a file with such a mistake
	return values
}

func newString(text string) *yaml.Node {
	return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: text}
}

// detach returns a deep copy of a node, without aliases, merge keys, comments and line numbers.
func detach(node *yaml.Node) *yaml.Node {
	if node.Alias != nil {
		node = node.Alias
	}
	copied := &yaml.Node{Kind: node.Kind, Tag: node.ShortTag(), Value: node.Value}
	if node.Kind != yaml.MappingNode {
		for _, item := range node.Content {
			copied.Content = append(copied.Content, detach(item))
		}
		return copied
	}

	values := valuesOf(node)
	for _, key := range slices.Sorted(maps.Keys(values)) {
		copied.Content = append(copied.Content, newString(key), detach(new(values[key])))
	}
	return copied
}

// setValue sets the value that keys lead to from a mapping, and adds the keys that are missing.
func setValue(mapping *yaml.Node, keys []string, value *yaml.Node) {
	i := keyIndex(mapping, keys[0])
	if i < 0 {
		i = len(mapping.Content)
		mapping.Content = append(mapping.Content, newString(keys[0]), &yaml.Node{Kind: yaml.MappingNode})
	}
	if len(keys) == 1 {
		mapping.Content[i+1] = value
		return
	}

	if mapping.Content[i+1].Kind != yaml.MappingNode {
		mapping.Content[i+1] = &yaml.Node{Kind: yaml.MappingNode}
	}
	setValue(mapping.Content[i+1], keys[1:], value)
}

// prependItems puts the items of a list before those that a mapping's key already has.
func prependItems(mapping *yaml.Node, key string, list *yaml.Node) {
	existing := valueOf(mapping, key)
	if existing == nil || existing.Kind != yaml.SequenceNode || list.Kind != yaml.SequenceNode {
		setValue(mapping, []string{key}, list)
		return
	}
	existing.Content = slices.Concat(list.Content, existing.Content)
}

// asList returns a list that is written as one string as a sequence, and any other node as it is.
func asList(node *yaml.Node) *yaml.Node {
	if node.Kind != yaml.ScalarNode {
		return node
	}
	list := &yaml.Node{Kind: yaml.SequenceNode}
	for _, item := range input.List(node.Value) {
		list.Content = append(list.Content, newString(item))
	}
	return list
}

// text returns the changed file.
func (o *overlay) text() string {
	lines := slices.Clone(o.lines)
	writeBlock(lines, o.root)
	return strings.Join(lines, "\n") + "\n"
}

// writeBlock writes the changes in a mapping or a list that spans several lines. It attaches a new
// line to an existing item of lines, so that the line numbers stay valid.
func writeBlock(lines []string, node *yaml.Node) {
	if node.Kind == yaml.SequenceNode {
		writeItems(lines, node)
		return
	}

	indent := strings.Repeat(" ", node.Content[0].Column-1)
	for pair := range slices.Chunk(node.Content, 2) {
		key := pair[0]
		value := pair[1]
		switch {
		case key.Line == 0:
			lines[lastLine(node)-1] += "\n" + indent + flowText(key) + ": " + flowText(value)
		case spansLines(value):
			writeBlock(lines, value)
		case isChanged(value):
			lines[key.Line-1] = lines[key.Line-1][:key.Column-1] + key.Value + ": " + flowText(value)
		}
	}
}

// writeItems is writeBlock for a list. Its new items are the first ones.
func writeItems(lines []string, list *yaml.Node) {
	dash := strings.Repeat(" ", list.Column-1) + "- "
	added := ""
	for _, item := range list.Content {
		switch {
		case item.Line == 0:
			added += dash + flowText(item) + "\n"
		case spansLines(item):
			writeBlock(lines, item)
		case isChanged(item):
			lines[item.Line-1] = dash + flowText(item)
		}
	}
	lines[list.Line-1] = added + lines[list.Line-1]
}

// spansLines reports whether a node is a generated mapping or list in block style.
func spansLines(node *yaml.Node) bool {
	return node.Line > 0 && node.Kind != yaml.ScalarNode && node.Style&yaml.FlowStyle == 0
}

func isChanged(node *yaml.Node) bool {
	return node.Line == 0 || slices.ContainsFunc(node.Content, isChanged)
}

// lastLine returns the number of the last generated line of a node.
func lastLine(node *yaml.Node) int {
	last := node.Line
	for _, child := range node.Content {
		last = max(last, lastLine(child))
	}
	return last
}

// flowText returns a node on one line.
func flowText(node *yaml.Node) string {
	var parts []string
	switch node.Kind {
	case yaml.SequenceNode:
		for _, item := range node.Content {
			parts = append(parts, flowText(item))
		}
		return "[" + strings.Join(parts, ", ") + "]"
	case yaml.MappingNode:
		for pair := range slices.Chunk(node.Content, 2) {
			parts = append(parts, flowText(pair[0])+": "+flowText(pair[1]))
		}
		return "{" + strings.Join(parts, ", ") + "}"
	default:
		if slices.Contains([]string{"!!bool", "!!int", "!!float", "!!null"}, node.ShortTag()) {
			return node.Value
		}
		return quoteYAML(node.Value)
	}
}
