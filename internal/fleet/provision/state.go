// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
)

const (
	// stateVersion is the format of stateFile. migrate.go reads the earlier ones.
	stateVersion = 2
	// generatorVersion counts the releases that changed what the same FleetFile generates.
	generatorVersion = 2
	// bindsAllServers is the first generatorVersion that binds every known server to loopback.
	bindsAllServers = 2
)

// state is the content of stateFile. It has the decisions that later runs must keep, so that a
// change in FleetFile moves nothing else.
type state struct {
	Version int `yaml:"version"`
	// GeneratorVersion is the generatorVersion of the run that wrote the state.
	GeneratorVersion int `yaml:"revision,omitempty"`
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
	// RemovedKeys has the hashes of the keys whose files are no longer listed.
	RemovedKeys []string `yaml:"removed_keys,omitempty"`
	// Trust is empty while the fleet has had only one CA.
	Trust trustRecord `yaml:"trust,omitempty"`
	// Secrets has what the references in FleetFile stand for, by secret.reference.
	Secrets map[string]secretRecord `yaml:"secrets,omitempty"`
	// HasSecrets is not set in a state from an older hactl or from Rebuild, which lacks Secrets.
	HasSecrets bool `yaml:"has_secrets,omitempty"`
	// Rebuilt is set if the state comes from the hosts' installed files, until a run replaces it.
	Rebuilt bool `yaml:"rebuilt,omitempty"`

	// refounds is set if the hosts are to form a new cluster. It is not stored.
	refounds bool
}

// isEmpty reports whether no run has left a state, as before the first one.
func (s *state) isEmpty() bool { return s.Hosts == nil }

// hostRecord is the state of one host.
type hostRecord struct {
	Host  `yaml:",inline"`
	Voter bool `yaml:"voter"`
	// Join has the endpoints of the voters at the time when the host was added. It is nil for a new
	// host, until assignVotes sets it.
	Join []string `yaml:"join,flow"`
	// BootstrapExpect is the number of the first run's voters if the host is one of them, or 0.
	// It also becomes 0 once they are no longer a majority of the voters.
	BootstrapExpect int `yaml:"bootstrap_expect,omitempty"`
	// LastSlot is the slot that was given out last.
	LastSlot int `yaml:"last_slot,omitempty"`
	// Servers is by server name.
	Servers map[string]serverRecord `yaml:"servers,omitempty"`
	// Files are as they were generated.
	Files map[string]string `yaml:"files"`
}

// isEmpty reports whether no run has generated the host's files, as in the record of a new host.
func (r hostRecord) isEmpty() bool { return r.Files == nil }

// serverRecord is the state of one model server.
type serverRecord struct {
	Group string `yaml:"group"`
	// Slot is the number of the server's node on its host. It is 0 only in an older state, in which
	// the first server of the default group ran in the host's own node.
	Slot int `yaml:"slot"`
	// Kept is empty for most servers.
	Kept keptFlags `yaml:",inline"`
	// HasSlotPorts is set if init moves the server's HTTP, gRPC and metrics ports to those of its
	// slot. That is decided when the server is new, because a later change would restart it.
	HasSlotPorts bool `yaml:"slot_ports,omitempty"`
	// KeepsAddress is set if the server has run in the host's own node, where it listened at its
	// default address. Other programs may rely on that.
	KeepsAddress bool `yaml:"keeps_address,omitempty"`
}

// dir returns the subdirectory that has the files of the server with this name.
func (s serverRecord) dir(name string) string {
	if s.Slot == 0 {
		return ""
	}
	return name
}

// keptFlags are flags that a server runs with, although init would not add them. Removing them
// would restart the server, so they stay until the rest of its command changes.
type keptFlags struct {
	// Command is the server's whole command, which ends with Flags.
	Command []string `yaml:"released,flow,omitempty"`
	Flags   []string `yaml:"kept_flags,flow,omitempty"`
}

// readState sets p.before, which stays empty if there is no stateFile. migratedFile is nil, unless a
// migration has made the text of a FleetFile for a directory without one.
func (p *Plan) readState() (migratedFile []byte, err error) {
	path := p.Path(stateFile)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return p.decodeState(data)
}

func (p *Plan) writeState() error {
	const header = "# What `hactl init` has decided and written. Do not edit it: edit " + FleetFile + ".\n"
	return p.write(stateFile, append([]byte(header), encodeYAML(p.next)...))
}
