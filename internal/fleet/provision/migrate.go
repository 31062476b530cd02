// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/input"
)

// The migrate files turn an older directory into the current state. They work in memory, and Write
// stores the result, so each migration runs once. None of them restarts a server that has a node of its own.
//
//	stateFile has                Release          Migration
//	no "version"                 0.3.0            migrate_030.go
//	no "revision"                0.4.0            migrate_040.go
//	"released", no "kept_flags"  0.5.0 to 0.7.0   splitKeptFlags
//
// After a rollback, the last release's hactl must read the current state and generate the same
// commands. It refuses another "version", needs the key "released", and ignores unknown ones.

// shutdownFlag is what release 0.4.0 added to vLLM's command. A server keeps it until its command
// changes for another reason. Its node leaves the flag out if the server rejects it.
var shutdownFlag = []string{"--shutdown-timeout", "5"}

// decodeState sets p.before from the content of stateFile, in the format of any release. If that
// release had no FleetFile, it returns the text of one that describes the directory.
func (p *Plan) decodeState(data []byte) (fleetText []byte, err error) {
	path := p.Path(stateFile)
	var format struct{ Version int }
	if err := yaml.Unmarshal(input.Text(data), &format); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if format.Version == 0 {
		return p.migrate030(data)
	}
	if format.Version != stateVersion {
		return nil, fmt.Errorf("%s: it has version %d, and this hactl reads %d: upgrade hactl",
			path, format.Version, stateVersion)
	}

	if err := yaml.Unmarshal(input.Text(data), &p.before); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if p.before.isOf040() {
		p.before.readCommands040()
	}
	p.before.splitKeptFlags()
	return nil, nil
}

// splitKeptFlags completes the records that have a server's whole command, and do not say which of
// its flags are only kept.
func (s *state) splitKeptFlags() {
	for _, host := range s.Hosts {
		for name, record := range host.Servers {
			if record.Kept.Flags == nil {
				record.Kept = keptFlagsOf(record.Kept.Command)
				host.Servers[name] = record
			}
		}
	}
}

// keptFlagsOf returns what to keep of a command that any release has generated.
func keptFlagsOf(command []string) keptFlags {
	start := len(command) - len(shutdownFlag)
	if start <= 0 || !slices.Equal(command[start:], shutdownFlag) {
		return keptFlags{}
	}
	return keptFlags{Command: command, Flags: shutdownFlag}
}
