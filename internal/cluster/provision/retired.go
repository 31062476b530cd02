// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"path"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// stateRevision counts the changes in what the same file generates.
const stateRevision = 1

// noteReleasedCommands records the commands in the state of release 0.4.0.
func (st *state) noteReleasedCommands() {
	if st.Revision > 0 {
		return
	}
	for _, h := range st.Hosts {
		for name, record := range h.Servers {
			file := ConfigFile
			config := oldHost{}
			if record.Slot > 0 {
				file = path.Join(name, ConfigFile)
			}
			_ = yaml.Unmarshal([]byte(h.Files[file]), &config) // without a command, no flag is kept
			record.Released = config.Child.Command
			h.Servers[name] = record
		}
	}
}

// keepRetiredFlag spares a server of release 0.4.0 a restart. hanode leaves the flag out if the
// server rejects it.
func (s *server) keepRetiredFlag() {
	if len(s.kind.RetiredFlag) == 0 ||
		s.kind.RetiredFlagHarms ||
		!s.takesFlags() ||
		s.hasAnyFlag(s.kind.RetiredFlag[0]) ||
		!slices.Equal(s.Released, slices.Concat(s.Command, s.kind.RetiredFlag)) {
		s.Released = nil
		return
	}
	s.addFlags(s.kind.RetiredFlag...)
}

// withCommandOf returns a configuration with the server's command of another.
func withCommandOf(config, other []string) []string {
	isCommand := func(line string) bool { return strings.HasPrefix(line, "  command: ") }
	config = slices.Clone(config)
	i := slices.IndexFunc(config, isCommand)
	j := slices.IndexFunc(other, isCommand)
	if i >= 0 && j >= 0 {
		config[i] = other[j]
	}
	return config
}
