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

// noteReleasedCommands sets each server's Released, if the state is from release 0.4.0.
func (s *state) noteReleasedCommands() {
	if s.Revision > 0 {
		return
	}
	for _, host := range s.Hosts {
		for name, record := range host.Servers {
			file := ConfigFile
			if record.hasOwnNode() {
				file = path.Join(name, ConfigFile)
			}
			var config oldConfig
			_ = yaml.Unmarshal([]byte(host.Files[file]), &config) // without a command, no flag is kept
			record.Released = config.Child.Command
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
	if canAdd && slices.Equal(s.Released, slices.Concat(s.Command, flag)) {
		s.addFlags(flag...)
		return
	}
	s.Released = nil
}

// withCommandOf returns the lines of a ConfigFile with the server's command of another, if both
// have one.
func withCommandOf(config, other []string) []string {
	isCommand := func(line string) bool { return strings.HasPrefix(line, "  command: ") }
	config = slices.Clone(config)
	own := slices.IndexFunc(config, isCommand)
	others := slices.IndexFunc(other, isCommand)
	if own >= 0 && others >= 0 {
		config[own] = other[others]
	}
	return config
}
