// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"path"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Release 0.4.0 added a flag to some commands that is now retired, because older servers do not
// take it. This file keeps that change from restarting servers or conflicting with edits.

// readCommands040 sets each server's Command040, if the state is from release 0.4.0.
func (s *state) readCommands040() {
	if s.GeneratorVersion > 0 {
		return
	}
	for _, host := range s.Hosts {
		for name, record := range host.Servers {
			file := ConfigFile
			if record.hasSeparateNode() {
				file = path.Join(name, ConfigFile)
			}
			var config oldConfig
			_ = yaml.Unmarshal([]byte(host.Files[file]), &config) // without a command, no flag is kept
			record.Command040 = config.Child.Command
			host.Servers[name] = record
		}
	}
}

// keepRetiredFlag adds the retired flag if the command is otherwise still that of release 0.4.0, so
// that the server needs no restart. hanode leaves the flag out if the server rejects it.
func (s *server) keepRetiredFlag() {
	flag := s.kind.RetiredFlag
	harmless := len(flag) > 0 && !s.kind.RetiredFlagHarms
	canAdd := harmless && s.takesFlags() && !s.hasAnyFlag(flag[0])
	if canAdd && slices.Equal(s.Command040, slices.Concat(s.Command, flag)) {
		s.addFlags(flag...)
		return
	}
	s.Command040 = nil // from now on, the server does without the flag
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
