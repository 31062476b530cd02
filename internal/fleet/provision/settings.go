// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// The names of the blocks. The keys of nodeBlock are those at the top of ConfigFile.
const (
	gateBlock     = "gate"
	instanceBlock = "instance"
	nodeBlock     = "node"
)

// block has keys of ConfigFile. Request.CheckNode knows them, so a new one needs no change here.
type block map[string]any

// DecodeForm implements input.SeveralForms.
func (b *block) DecodeForm(node *yaml.Node, _ func(*yaml.Node, any)) error {
	if node.Kind != yaml.MappingNode {
		return errors.New(`expected keys of ` + ConfigFile + ` ("key: value" lines)`)
	}
	return node.Decode((*map[string]any)(b))
}

// HostSettings are the settings for all nodes of one host.
type HostSettings struct {
	Gate     block `yaml:"gate,omitempty"`
	Instance block `yaml:"instance,omitempty"`
	Node     block `yaml:"node,omitempty"`

	VIPInterface string `yaml:"vip_interface,omitempty"`
}

// setting is one value in a block. A mapping has a setting for each of its keys.
type setting struct {
	// keys lead to the value, and begin with the name of its block.
	keys  []string
	value *yaml.Node
	at    position
}

// name returns the keys joined by dots, such as gate.limits.hold_time.
func (s setting) name() string { return strings.Join(s.keys, ".") }

// isUnder reports whether the setting has one of the names, or is in a mapping that has.
func (s setting) isUnder(names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(s.name()+".", name+".") })
}

// settingsAt returns the settings in the blocks of a mapping: the file, a model or a host.
func settingsAt(at position) (settings []setting) {
	for _, name := range []string{nodeBlock, gateBlock, instanceBlock} {
		settings = appendSettings(settings, []string{name}, at.key(name))
	}
	return settings
}

// appendSettings appends the value at a position, or all values below it. A key without a value
// sets nothing.
func appendSettings(settings []setting, keys []string, at position) []setting {
	if !at.present() || at.node.ShortTag() == "!!null" {
		return settings
	}
	if at.node.Kind != yaml.MappingNode {
		return append(settings, setting{keys: keys, value: detach(at.node), at: at})
	}
	for _, key := range slices.Sorted(maps.Keys(valuesOf(at.node))) {
		settings = appendSettings(settings, slices.Concat(keys, []string{key}), at.key(key))
	}
	return settings
}

// fileSettings are all settings of a file, by what they apply to.
type fileSettings struct {
	fleet   []setting
	ofModel map[string][]setting
	ofHost  map[*placedHost][]setting
	// ofModelOnHost has those under a model's per_host.
	ofModelOnHost map[modelOnHost][]setting
}

type modelOnHost struct {
	group string
	host  *placedHost
}

// readSettings sets l.settings, and refuses a setting that cannot apply where it is written.
func (l *layout) readSettings() error {
	l.settings = fileSettings{
		fleet:         settingsAt(l.root),
		ofModel:       map[string][]setting{},
		ofHost:        map[*placedHost][]setting{},
		ofModelOnHost: map[modelOnHost][]setting{},
	}
	if err := l.checkSettings(l.settings.fleet, scope{}); err != nil {
		return err
	}

	for _, key := range slices.Sorted(maps.Keys(l.PerHost)) {
		at := l.root.key("per_host").key(key)
		host := l.host(key)
		if _, seen := l.settings.ofHost[host]; host == nil || seen {
			return at.errorf("it is not in hosts or witness, or is listed twice")
		}
		host.vipInterface = l.PerHost[key].VIPInterface
		l.settings.ofHost[host] = settingsAt(at)
		if err := l.checkSettings(l.settings.ofHost[host], scope{host: host}); err != nil {
			return err
		}
	}

	for _, group := range l.groups {
		if err := l.readModelSettings(group); err != nil {
			return err
		}
	}
	return nil
}

func (l *layout) readModelSettings(group string) error {
	at := l.root.key("models").key(group)
	canary := appendSettings(nil, []string{instanceBlock, "canary"}, at.key("canary")) // it is a shorthand
	l.settings.ofModel[group] = append(canary, settingsAt(at)...)
	if err := l.checkSettings(l.settings.ofModel[group], scope{group: group}); err != nil {
		return err
	}

	for _, key := range slices.Sorted(maps.Keys(l.Models[group].PerHost)) {
		host := l.host(key) // placeModel has checked it
		settings := settingsAt(at.key("per_host").key(key))
		if err := l.checkSettings(settings, scope{group: group, host: host}); err != nil {
			return err
		}
		l.settings.ofModelOnHost[modelOnHost{group, host}] = settings
	}
	return nil
}

// settingsFor returns the settings for a model on a host, or with the group "" those for the host.
// A later one overrides an earlier one.
func (l *layout) settingsFor(group string, host *placedHost) []setting {
	// A model's own keys, such as single_primary, win over the blocks that are not only for it.
	withoutModelsOwn := func(settings []setting) []setting {
		own := l.Models[group].settingsOfOwnKeys()
		return slices.DeleteFunc(slices.Clone(settings), func(s setting) bool { return s.isUnder(own...) })
	}
	return slices.Concat(
		withoutModelsOwn(l.settings.fleet),
		l.settings.ofModel[group],
		withoutModelsOwn(l.settings.ofHost[host]),
		l.settings.ofModelOnHost[modelOnHost{group, host}],
	)
}

// settingsOfOwnKeys returns the names of the settings that the model's other keys have given.
func (m Model) settingsOfOwnKeys() (names []string) {
	for name, isGiven := range map[string]bool{
		"gate.balance":           m.SinglePrimary,
		"gate.store_responses":   m.StoreResponses,
		"instance.api_key_file":  m.APIKeyFile != "",
		"instance.ca":            m.CAFile != "",
		"instance.model":         m.Model != "",
		"instance.canary.path":   m.Canary["path"] != nil,
		"instance.canary.body":   m.Canary["path"] != nil,
		"instance.stall.decode":  m.Stall.Decode != 0,
		"instance.stall.prefill": m.Stall.Prefill != 0,
		"instance.stall.idle":    m.Stall.Idle != 0,
	} {
		if isGiven {
			names = append(names, name)
		}
	}
	return names
}
