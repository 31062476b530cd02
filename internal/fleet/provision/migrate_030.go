// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"os"
	"path"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
)

// Release 0.3.0 had no FleetFile. Its stateFile had the flags of "hactl init", each host had at most
// one server, and the operator edited the hosts' files.

// settings030 is the content of that release's stateFile.
type settings030 struct {
	Preset        string   `yaml:"preset"`
	Command       []string `yaml:"command"`
	Target        string   `yaml:"target"`
	Model         string   `yaml:"model"`
	SinglePrimary bool     `yaml:"single_primary"`
	VIP           string   `yaml:"vip"`
	BackupTo      string   `yaml:"backup_to"`
	S3Endpoint    string   `yaml:"s3_endpoint"`
	// Founders is not used, because the hosts' files say how each joins.
	Founders []string `yaml:"founders"`
	// Recipient is the public key of the backup identity.
	Recipient string `yaml:"backup_recipient"`
}

// flags returns the flags that the settings were made from.
func (s settings030) flags() Settings {
	return Settings{
		Preset:        s.Preset,
		Command:       s.Command,
		Target:        s.Target,
		Model:         s.Model,
		SinglePrimary: s.SinglePrimary,
		VIP:           s.VIP,
		BackupTo:      s.BackupTo,
		S3Endpoint:    s.S3Endpoint,
	}
}

// oldConfig has the keys that are read from the ConfigFile of an earlier release.
type oldConfig struct {
	ID        string `yaml:"node_id"`
	Listen    string
	Advertise string
	Profile   string
	// Join is a list, unless the operator has changed it.
	Join            any
	BootstrapExpect int `yaml:"bootstrap_expect"`
	Replica         bool
	Instances       []struct {
		Target  string
		Version string
	}
	Child struct{ Command []string }
}

// migrate030 converts a directory whose stateFile has settingsText. It returns a FleetFile that
// describes the directory, and sets p.before to the hosts' files as they are. A copy of each stays in
// replacedDir.
func (p *Plan) migrate030(settingsText []byte) (fleetText []byte, err error) {
	var settings settings030
	if err := input.DecodeYAML(settingsText, &settings); err != nil {
		return nil, fmt.Errorf("%s: %w", p.Path(stateFile), err)
	}
	p.before = state{Recipient: settings.Recipient, Hosts: map[string]hostRecord{}}
	fromSettings, configs, err := p.readOldHosts(settings.flags())
	if err != nil {
		return nil, err
	}

	// The operator may have edited the hosts' files, so they are more current than the settings.
	// Fall back to the settings if those edits do not make a valid file.
	fleetText = p.withEdits(fromSettings, configs).text()
	adopted, err := newLayout(p.Path(FleetFile), fleetText, p.before)
	if err != nil {
		fleetText = fromSettings.text()
		adopted, err = newLayout(setByFlags, fleetText, p.before)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", p.Path(stateFile), err)
	}

	model := adopted.Models[hastate.DefaultGroup]
	if !slices.Equal(model.Command, settings.Command) {
		p.warnf("%s has the server's command of the hosts, which differs from that in %s", FleetFile, stateFile)
	}
	if slices.ContainsFunc(adopted.hosts, (*placedHost).exposesServer) {
		model.AllowExposed = true
		adopted.Models[hastate.DefaultGroup] = model
		fleetText = adopted.text()
	}

	// What differs from the files that this one generates is an edit, and goes into it too.
	p.next = state{Recipient: settings.Recipient, KeyFiles: map[string]string{}}
	if err := p.render(adopted); err != nil {
		return nil, err
	}
	p.before.KeyFiles = p.next.KeyFiles
	p.before.Recipient = p.next.Recipient
	var edits []edit
	for _, host := range adopted.hosts {
		edits = append(edits, p.adoptOldFiles(host)...)
	}

	_, backup := p.retiredNames(stateFile)
	p.writes[backup] = string(settingsText)
	return withSettings(fleetText, edits)
}

// adoptOldFiles records a host's files as those of the last run, and returns the settings that have
// been edited in them.
func (p *Plan) adoptOldFiles(host *placedHost) (edits []edit) {
	record := p.before.Hosts[host.ID]
	record.Host = host.Host
	record.Files = Files{}
	for _, name := range []string{ConfigFile, envFile, GateKeysFile, KeepalivedFile} {
		if text, err := readText(p.Path(host.ID, name)); err == nil {
			record.Files[name] = text
			_, backup := p.retiredNames(path.Join(host.ID, name))
			p.writes[backup] = text
		}
	}
	var s *server
	if len(host.servers) > 0 {
		s = host.servers[0]
		record.Servers = map[string]serverRecord{s.Name: {Group: s.Group}}
	}
	p.before.Hosts[host.ID] = record

	file := editedFile{host: host, server: s, name: ConfigFile, existing: record.Files[ConfigFile]}
	for _, e := range file.edits() {
		isAdopted := e.name == commandSetting || e.name == "instance.target"
		if e.keys != nil && !isAdopted {
			edits = append(edits, e)
		} else if !isAdopted {
			p.warnf("%s has no key for %s of %s, whose earlier files are in %s",
				FleetFile, e.name, host.Address, p.Path(replacedDir))
		}
	}
	return edits
}

// withSettings returns the text of a FleetFile with the lines that replace some edits.
func withSettings(fleetText []byte, edits []edit) ([]byte, error) {
	var document yaml.Node
	if err := yaml.Unmarshal(fleetText, &document); err != nil {
		return nil, err
	}
	for _, e := range edits {
		setValue(document.Content[0], e.keys, e.value)
	}
	return encodeYAML(&document), nil
}

// exposesServer reports whether clients can bypass the gate to one of the host's servers.
func (h *placedHost) exposesServer() bool {
	return slices.ContainsFunc(h.servers, func(s *server) bool {
		return s.checkExposure() != nil || s.exposureWarning() != ""
	})
}

// readOldHosts adds the hosts that have a directory to p.before. It returns the file that the
// settings stand for, and the configuration of each item of that file's Hosts.
func (p *Plan) readOldHosts(settings Settings) (file File, configs []oldConfig, err error) {
	entries, err := os.ReadDir(p.dir)
	if err != nil {
		return File{}, nil, err
	}

	request := Request{Settings: settings}
	for _, entry := range entries {
		if !p.has(entry.Name(), ConfigFile) {
			continue
		}
		path := p.Path(entry.Name(), ConfigFile)
		config, address, err := readOldConfig(path)
		if err != nil {
			return File{}, nil, fmt.Errorf("%s: %w", path, err)
		}
		// A directory with another name than its node is a copy.
		if config.ID != entry.Name() {
			continue
		}
		// The file derives a node's ID from its address, and the ID must not change.
		if host, _ := parseHost(address); host.ID != config.ID {
			p.warnf(
				"%s names the node %s by its ID, although it has moved to %s: use that address in the commands below",
				FleetFile, config.ID, address)
			address = config.ID
		}

		p.before.Hosts[config.ID] = config.record()
		if len(config.Instances) == 0 { // a witness has no model server
			request.Witnesses = append(request.Witnesses, address)
		} else {
			request.Hosts = append(request.Hosts, address)
			configs = append(configs, config)
		}
	}

	if len(configs) == 0 {
		return File{}, nil, fmt.Errorf(
			"%s has no directory of a host with a model server: put them back, or use another --dir", p.dir)
	}
	return request.file(), configs, nil
}

// readOldConfig returns a host's configuration, and the address that it advertises.
func readOldConfig(path string) (config oldConfig, address string, err error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return config, "", err
	}
	if err := yaml.Unmarshal(input.Text(data), &config); err != nil {
		return config, "", err
	}
	address, _, err = net.SplitHostPort(cmp.Or(config.Advertise, config.Listen))
	return config, address, err
}

// record returns the state that keeps a host as it is configured.
func (c oldConfig) record() hostRecord {
	record := hostRecord{
		Voter:           !c.Replica,
		Join:            []string{}, // nil would mark a new host
		BootstrapExpect: c.BootstrapExpect,
	}
	endpoints, _ := c.Join.([]any)
	for _, endpoint := range endpoints {
		record.Join = append(record.Join, fmt.Sprint(endpoint))
	}
	return record
}

// withEdits returns the file with the profile, the keys, and each server's command, target and
// variables as they are in the hosts' directories. The first host sets the values for all, and the
// others get overrides where they differ.
func (p *Plan) withEdits(file File, configs []oldConfig) File {
	first := configs[0]
	model := file.Models[hastate.DefaultGroup]
	model.Command = first.Child.Command
	model.Version = first.Instances[0].Version

	// The model gets the variables that are the same on all hosts.
	model.Env = p.readOldVariables(first)
	for _, config := range configs {
		hostEnv := p.readOldVariables(config)
		maps.DeleteFunc(model.Env, func(name, value string) bool {
			hostValue, ok := hostEnv[name]
			return !ok || hostValue != value
		})
	}

	model.PerHost = map[string]Placement{}
	for i, config := range configs {
		override := oldOverride(model, config, p.readOldVariables(config))
		if len(override.Command) > 0 || len(override.Env) > 0 || override.Target != "" {
			model.PerHost[file.Hosts[i]] = override
		}
	}

	file.Profile = first.Profile
	file.Models = map[string]Model{hastate.DefaultGroup: model}
	file.Keys = p.readOldKeys(first.ID)
	return file
}

// oldOverride returns how a host's server, whose variables are env, differs from the model.
func oldOverride(model Model, config oldConfig, env variables) Placement {
	override := Placement{Env: maps.Clone(env)}
	for name := range model.Env {
		delete(override.Env, name)
	}
	if !slices.Equal(config.Child.Command, model.Command) {
		override.Command = config.Child.Command
	}

	// The target needs an override only if it is not where the command listens as it is written.
	derived := server{Preset: model.Preset, Command: config.Child.Command, Env: env}
	port := cmp.Or(CommandPort([]string{derived.line()}), derived.defaultPort())
	if target := config.Instances[0].Target; target != cmp.Or(model.Target, "http://"+loopback+":"+port) {
		override.Target = target
	}
	return override
}

// readOldVariables returns the variables of a host's server. It leaves out hanode's own, and values
// with quotes or other special characters.
func (p *Plan) readOldVariables(config oldConfig) variables {
	env := variables{}
	if len(config.Child.Command) == 0 {
		return env
	}
	for _, pair := range readPairs(p.Path(config.ID, envFile), "=") {
		if plainValue.MatchString(pair.value) && !strings.HasPrefix(pair.name, "HANODE_") {
			env[pair.name] = pair.value
		}
	}
	return env
}

// readOldKeys returns the client keys of a host's gate. The key in ClientKeyFile becomes a
// reference to that file.
func (p *Plan) readOldKeys(hostID string) map[string]clientEntry {
	data, _ := os.ReadFile(p.Path(ClientKeyFile)) // the operator may have moved it away
	keyInFile := strings.TrimSpace(string(data))

	entries := map[string]clientEntry{}
	for _, pair := range readPairs(p.Path(hostID, GateKeysFile), ": ") {
		switch {
		case pair.value == keyInFile:
			entries[pair.name] = entries[pair.name].with(ClientKeyFile)
		case keyText.MatchString(pair.value) && len(pair.value) >= minKeyLength:
			entries[pair.name] = entries[pair.name].with(pair.value)
		}
	}
	return entries
}

// MarshalYAML implements yaml.Marshaler. Only the entries of readOldKeys are written, and those have
// nothing but keys.
func (c clientEntry) MarshalYAML() (any, error) { return c.Keys, nil }

// pair is one line of an envFile or a GateKeysFile.
type pair struct {
	name  string
	value string
}

// readPairs returns the lines that have a name, the separator and a value. The file may be missing.
func readPairs(path, separator string) (pairs []pair) {
	data, _ := os.ReadFile(path)
	for _, line := range splitLines(string(data)) {
		name, value, found := strings.Cut(line, separator)
		if found && oneWordName.MatchString(name) {
			pairs = append(pairs, pair{name: name, value: value})
		}
	}
	return pairs
}
