// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Release 0.4.0 generated other commands from the same FleetFile. This migration keeps that from
// restarting vLLM, and from conflicting with the operator's edits.

// isOf040 reports whether release 0.4.0 has written the state.
func (s *state) isOf040() bool { return !s.isEmpty() && s.GeneratorVersion == 0 }

// readCommands040 copies each server's command from its generated file into its record.
func (s *state) readCommands040() {
	for _, host := range s.Hosts {
		for name, record := range host.Servers {
			file := ConfigFile
			if record.hasSeparateNode() {
				file = path.Join(name, ConfigFile)
			}
			var config oldConfig
			_ = yaml.Unmarshal([]byte(host.Files[file]), &config) // without a command, no flag is kept
			record.Kept = keptFlagsOf(config.Child.Command)
			host.Servers[name] = record
		}
	}
}

// migrateEdits lets a command that was edited by hand win over the one that is now generated, where
// the two would conflict. It needs the generated files, so it follows render.
func (p *Plan) migrateEdits() {
	if !p.before.isOf040() {
		return
	}
	for _, host := range p.layout.hosts {
		if host.ID == p.replaced {
			continue
		}
		lastGenerated := p.before.Hosts[host.ID].Files
		for _, name := range slices.Sorted(maps.Keys(lastGenerated)) {
			data, err := os.ReadFile(p.Path(host.ID, name))
			if err != nil {
				continue // compareFile writes it again, or reports the error
			}
			before := splitLines(lastGenerated[name])
			existing := splitLines(string(data))
			after := splitLines(host.Files[name])

			// If the last run had generated the new command, only the edit would change that line.
			rebased := withCommandOf(before, after)
			if merge(name, before, existing, after).conflict && !merge(name, rebased, existing, after).conflict {
				lastGenerated[name] = strings.Join(rebased, "\n") + "\n"
				p.warnf("%s keeps the command that was edited by hand, and not the one that %s now gives",
					p.Path(host.ID, name), FleetFile)
			}
		}
	}
}

// withCommandOf returns a copy of a ConfigFile's lines, with its command line replaced by that of
// other. If either has no command, the copy is unchanged.
func withCommandOf(config, other []string) []string {
	isCommand := func(line string) bool { return strings.HasPrefix(line, "  command: ") }
	config = slices.Clone(config)
	inConfig := slices.IndexFunc(config, isCommand)
	inOther := slices.IndexFunc(other, isCommand)
	if inConfig >= 0 && inOther >= 0 {
		config[inConfig] = other[inOther]
	}
	return config
}
