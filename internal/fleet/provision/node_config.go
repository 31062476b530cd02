// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/status/advice"
)

// copyPrefix begins the name of a node's copy of a file that a setting names.
const copyPrefix = "copy-"

// nodeConfig is the ConfigFile of one node: what the template derives, and the settings over it.
type nodeConfig struct {
	data    templateData
	derived string
	// settings have their final values. A later one overrides an earlier one.
	settings []placedSetting
}

// placedSetting is a setting for one node.
type placedSetting struct {
	setting
	// routesOf is the group into whose routes the setting goes, or "" if it goes into none.
	routesOf string
}

// renderConfig adds a node's ConfigFile, and the files that its settings name, to those of its
// host. s is the node's server, or nil. dir is the node's directory in that of the host.
func (r renderer) renderConfig(host *placedHost, s *server, dir string, files Files) (err error) {
	config := nodeConfig{data: r.templateData(host, s)}
	config.derived, err = r.execute(ConfigFile+".tmpl", host, s)
	if err != nil {
		return err
	}

	// A copy that is no longer needed stays, empty, so that it replaces the installed one.
	for name := range host.Files {
		if strings.HasPrefix(name, path.Join(dir, copyPrefix)) && path.Dir(name) == path.Clean(dir) {
			files[name] = ""
		}
	}
	for _, placed := range r.settingsOfNode(config.data) {
		placed.value = detach(placed.value)
		config.data.fillPlaceholders(placed.value)
		if err := r.copyFiles(placed.keys[len(placed.keys)-1], placed.value, dir, files); err != nil {
			return placed.at.errorf("%w", err)
		}
		config.settings = append(config.settings, placed)
	}

	files[path.Join(dir, ConfigFile)], err = config.text(len(config.settings))
	if err != nil {
		return err
	}
	return r.checkConfig(config)
}

// settingsOfNode returns the settings that apply to a node.
func (l *layout) settingsOfNode(node templateData) (settings []placedSetting) {
	ownGroup := ""
	if node.Server != nil {
		ownGroup = node.Server.Group
	}
	for _, s := range l.settingsFor(ownGroup, node.Host) {
		if node.takes(s) {
			settings = append(settings, placedSetting{setting: s})
		}
	}

	// Every gate has the routes of all models.
	for _, group := range l.groups {
		for _, s := range l.settingsFor(group, node.Host) {
			if s.isUnder(routeSettings...) {
				settings = append(settings, placedSetting{setting: s, routesOf: group})
			}
		}
	}
	return settings
}

// takes reports whether the node has a place outside its routes for a setting.
func (d *templateData) takes(s setting) bool {
	switch {
	case s.isUnder(routeSettings...):
		return false
	case s.isUnder(hostNodeSettings...):
		return d.IsHostNode()
	case s.isUnder(instanceBlock):
		return d.Server != nil && !d.Server.IsWorker()
	case s.isUnder("node.child"):
		return d.Server != nil && len(d.Server.Command) > 0
	}
	return true
}

// fillPlaceholders replaces {node}, and the placeholders of the node's server, in a value.
func (d *templateData) fillPlaceholders(value *yaml.Node) {
	value.Value = strings.ReplaceAll(value.Value, "{node}", d.ID)
	if d.Server != nil {
		value.Value = d.Server.placeholders().Replace(value.Value)
	}
	for _, child := range value.Content {
		d.fillPlaceholders(child)
	}
}

// copyFiles adds a copy of each file that the value of a key names, and puts its name into the
// value.
func (r renderer) copyFiles(key string, value *yaml.Node, dir string, files Files) error {
	for i, child := range value.Content {
		childKey := ""
		if value.Kind == yaml.MappingNode && i%2 == 1 {
			childKey = value.Content[i-1].Value
		}
		if err := r.copyFiles(childKey, child, dir, files); err != nil {
			return err
		}
	}

	read := fileReader(key)
	if read == nil || value.Value == "" {
		return nil
	}
	// The name follows from the path, so it stays when the file changes or another is added.
	pathHash := sha256.Sum256([]byte(value.Value))
	name := fmt.Sprintf("%s%s-%x", copyPrefix, notInName.ReplaceAllString(key, "-"), pathHash[:4])
	content, err := r.secrets.readFile(value.Value, r.secrets.installedFile("", name), read)
	if err != nil {
		return err
	}
	files[path.Join(dir, name)] = content
	*value = *newString(name)
	return nil
}

// fileReader returns the function that reads and checks the file that a key names. It returns nil
// if the key names none.
func fileReader(key string) func(path string) (string, error) {
	switch {
	case key == "ca" || key == "ca_file":
		return readServerCA
	case strings.HasSuffix(key, "_key_file"):
		return readServerKey
	case strings.HasSuffix(key, "_file"):
		return readText
	}
	return nil
}

func readText(path string) (string, error) {
	data, err := os.ReadFile(path)
	return string(input.Text(data)), err
}

// text returns the file with the first count settings.
func (c nodeConfig) text(count int) (string, error) {
	if count == 0 {
		return c.derived, nil
	}
	var document yaml.Node
	if err := yaml.Unmarshal([]byte(c.derived), &document); err != nil {
		return "", err
	}
	for _, s := range c.settings[:count] {
		c.apply(document.Content[0], s)
	}
	return string(encodeYAML(&document)), nil
}

// apply puts a setting into the file's root mapping.
func (c nodeConfig) apply(root *yaml.Node, s placedSetting) {
	gate := valueOf(root, "gate")
	keys := s.keys[1:]
	value := detach(s.value)
	switch {
	case s.routesOf != "" && c.data.Only == nil:
		for _, route := range derivedRoutes(gate, s.routesOf) {
			setValue(route, keys, detach(value))
		}
	case s.name() == "gate.routes":
		prependItems(gate, keys[0], value)
	case s.name() == "gate.allow_paths", s.name() == "gate.deny_paths":
		prependItems(gate, keys[0], asList(value))
	case s.isUnder(gateBlock):
		setValue(gate, keys, value)
	case s.isUnder(instanceBlock):
		setValue(instanceOf(root), keys, value)
	default:
		setValue(root, keys, value)
	}
}

// derivedRoutes returns the routes that the template has written for a group.
func derivedRoutes(gate *yaml.Node, group string) []*yaml.Node {
	return slices.DeleteFunc(slices.Clone(valueOf(gate, "routes").Content), func(route *yaml.Node) bool {
		return route.Line == 0 || valueOf(route, "group").Value != group
	})
}

// instanceOf returns the first instance of a ConfigFile, or nil.
func instanceOf(root *yaml.Node) *yaml.Node {
	if instances := valueOf(root, "instances"); instances != nil && len(instances.Content) > 0 {
		return instances.Content[0]
	}
	return nil
}

// checkConfig returns the first error that the node would find in its file, at the position of the
// setting that causes it.
func (r renderer) checkConfig(config nodeConfig) error {
	// What init derives from the other keys needs no check.
	s := config.data.Server
	hasOwnServer := s != nil && s.isOwn()
	if r.checkNode == nil || len(config.settings) == 0 && !hasOwnServer {
		return nil
	}
	count := len(config.settings)
	messages := r.errorsOf(config, count)
	if len(messages) == 0 {
		return nil
	}

	// Remove settings from the end until the error is gone.
	for count > 0 && slices.Contains(r.errorsOf(config, count-1), messages[0]) {
		count--
	}
	at := r.root
	if count > 0 {
		at = config.settings[count-1].at
	} else if s != nil {
		at = r.root.key("models").key(s.Group)
	}
	return at.errorf("%s", advice.ForFleet(messages[0]))
}

// generatedPlace matches how an error names its place in a ConfigFile, which the operator has not
// written.
var generatedPlace = regexp.MustCompile(`(?m)(?:^|; )line \d+: [^:]+: |^instance \d+: |^gate: (?:route \d+: )?`)

// errorsOf returns the errors in a node's file with its first count settings.
func (r renderer) errorsOf(config nodeConfig, count int) []string {
	text, err := config.text(count)
	if err == nil {
		err = r.checkNode([]byte(text))
	}
	if err == nil {
		return nil
	}
	lines := generatedPlace.ReplaceAllString(hastate.Reason(err), "\n")
	return strings.FieldsFunc(lines, func(r rune) bool { return r == '\n' })
}

// restartsOnReload reports whether a ConfigFile has a server that cannot keep running through a
// reload, because its node does not fence it at the gate.
func restartsOnReload(config []string) bool {
	var document yaml.Node
	if err := yaml.Unmarshal([]byte(strings.Join(config, "\n")), &document); err != nil || len(document.Content) == 0 {
		return false
	}
	root := document.Content[0]
	instance := instanceOf(root)
	if valueOf(valueOf(root, "child"), "command") == nil {
		return false
	}

	if fence := valueOf(instance, "fence"); fence != nil && input.Keyword(fence.Value) != "auto" {
		return input.Keyword(fence.Value) != "gate"
	}
	return valueOf(instance, "promote") != nil || valueOf(instance, "demote") != nil
}
