// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"maps"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/input"
)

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

// detach returns a deep copy of a node, without aliases, merge keys, comments and line numbers. It
// is written on one line.
func detach(node *yaml.Node) *yaml.Node {
	if node.Alias != nil {
		node = node.Alias
	}
	copied := &yaml.Node{Kind: node.Kind, Tag: node.ShortTag(), Value: node.Value}
	if node.Kind != yaml.ScalarNode {
		copied.Style = yaml.FlowStyle
	}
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
		mapping.Content = append(
			mapping.Content,
			newString(keys[0]),
			&yaml.Node{Kind: yaml.MappingNode, Style: yaml.FlowStyle},
		)
	}
	if len(keys) == 1 {
		mapping.Content[i+1] = value
		return
	}

	if mapping.Content[i+1].Kind != yaml.MappingNode {
		mapping.Content[i+1] = &yaml.Node{Kind: yaml.MappingNode, Style: yaml.FlowStyle}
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
	list := &yaml.Node{Kind: yaml.SequenceNode, Style: yaml.FlowStyle}
	for _, item := range input.List(node.Value) {
		list.Content = append(list.Content, newString(item))
	}
	return list
}
