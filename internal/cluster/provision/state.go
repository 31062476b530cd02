// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/input"
)

const (
	// stateVersion is the format of stateFile. In release 0.3.0 that file had no version, and held
	// Settings.
	stateVersion = 2
	// stateRevision counts the releases that changed what the same FleetFile generates.
	stateRevision = 1
)

// state is the content of stateFile. It has the decisions that later runs must keep, so that a
// change in FleetFile moves nothing else.
type state struct {
	Version int `yaml:"version"`
	// Revision is stateRevision. It is 0 in the state of release 0.4.0, which ignores this field.
	Revision int `yaml:"revision,omitempty"`
	// Recipient is the public key of the backup identity.
	Recipient string `yaml:"backup_recipient,omitempty"`
	// KeyFiles are the contents of the clients' key files, which the operator may move away.
	KeyFiles map[string]string `yaml:"key_files,omitempty"`
	// Hosts is by host ID. It is nil before the first run.
	Hosts map[string]hostRecord `yaml:"hosts"`
	// History has the IDs of this directory's revision, and of those that it descends from.
	History     []string    `yaml:"history,flow,omitempty"`
	Unconfirmed unconfirmed `yaml:"unconfirmed,omitempty"`
	// Formed is set once "hactl apply" has seen the cluster.
	Formed bool `yaml:"formed,omitempty"`
}

// hostRecord is the state of one host.
type hostRecord struct {
	Host  `yaml:",inline"`
	Voter bool `yaml:"voter"`
	// Join has the endpoints of the voters at the time when the host was added.
	Join []string `yaml:"join,flow"`
	// BootstrapExpect is the number of the first run's voters if the host is one of them, or 0.
	BootstrapExpect int `yaml:"bootstrap_expect,omitempty"`
	// Verbatim is a command of release 0.3.0, which gets no further flags until it changes.
	Verbatim []string `yaml:"verbatim,flow,omitempty"`
	// LastSlot is the slot that was given out last.
	LastSlot int `yaml:"last_slot,omitempty"`
	// Servers is by server name.
	Servers map[string]serverRecord `yaml:"servers,omitempty"`
	// Files are as they were generated, without the operator's edits.
	Files map[string]string `yaml:"files"`
}

// serverRecord is the state of one model server.
type serverRecord struct {
	Group string `yaml:"group"`
	// Slot is the number of the server's node on its host. It is 0 for the host's own node.
	Slot int `yaml:"slot"`
	// Released is a command of release 0.4.0, which keeps its retired flag until it changes.
	Released []string `yaml:"released,flow,omitempty"`
}

// hasOwnNode reports whether the server has a node, a unit and a subdirectory to itself. Otherwise
// it runs in the host's own node.
func (s serverRecord) hasOwnNode() bool { return s.Slot > 0 }

// readState sets p.before. For a directory of release 0.3.0, it also returns a FleetFile that
// describes that directory.
func (p *Plan) readState() (adopted []byte, err error) {
	path := p.Path(stateFile)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}

	var format struct{ Version int }
	if err := yaml.Unmarshal(input.Text(data), &format); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if format.Version == 0 {
		return p.adopt(data)
	}
	if format.Version != stateVersion {
		return nil, fmt.Errorf("%s: it has version %d, and this hactl reads %d: upgrade hactl",
			path, format.Version, stateVersion)
	}

	if err := yaml.Unmarshal(input.Text(data), &p.before); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	p.before.noteReleasedCommands()
	return nil, nil
}

func (p *Plan) writeState() error {
	const header = "# What `hactl init` has decided and written. Do not edit it: edit " + FleetFile + ".\n"
	return p.write(stateFile, append([]byte(header), encodeYAML(p.next)...))
}
