// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"path"

	"go.yaml.in/yaml/v3"
)

// Release 0.4.0 generated other commands from the same FleetFile. This migration keeps that from
// restarting vLLM.

// isOf040 reports whether release 0.4.0 has written the state.
func (s *state) isOf040() bool { return !s.isEmpty() && s.GeneratorVersion == 0 }

// readCommands040 copies each server's command from its generated file into its record.
func (s *state) readCommands040() {
	for _, host := range s.Hosts {
		for name, record := range host.Servers {
			file := path.Join(record.dir(name), ConfigFile)
			var config oldConfig
			_ = yaml.Unmarshal([]byte(host.Files[file]), &config) // without a command, no flag is kept
			record.Kept = keptFlagsOf(config.Child.Command)
			host.Servers[name] = record
		}
	}
}
