// SPDX-License-Identifier: Apache-2.0

// Package revision identifies a version of a fleet's configuration. Each host has the revision in
// which its files last changed, and the store has the last one that "hactl apply" began.
package revision

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"
)

const (
	// File is the revision's name in a host's directory.
	File = "revision.json"
	// Session is its ID in the store.
	Session = "revision"
	// LockSession is the ID of the lock that "hactl apply" holds while it runs. A run that is killed
	// leaves it behind.
	LockSession = "lock"
)

// Revision is one version of all hosts' files. The zero value is none.
type Revision struct {
	// Number grows with each change.
	Number int `json:"number"`
	// Hosts has the Digest of each host's files.
	Hosts map[string]string `json:"hosts"`

	// Host is the owner of a File.
	Host string `json:"host,omitempty"`

	// By, At and Pending are set in the store. Pending are the hosts that apply has not finished.
	By      string    `json:"by,omitempty"`
	At      time.Time `json:"at,omitzero"`
	Pending []string  `json:"pending,omitempty"`
	// Versions has NAME:VERSION by group, for the models that have one. It is set in the store.
	Versions map[string]string `json:"versions,omitempty"`
	// Servers has a digest of each model server's command, variables and version, by host and node ID,
	// as the hosts have them. It is set in the store.
	Servers map[string]map[string]string `json:"servers,omitempty"`
	// OldFiles are the nodes of the pending hosts that apply could not reach, and OldServers those among
	// them whose server has changed since. They are set in the store.
	OldFiles   []string `json:"old_files,omitempty"`
	OldServers []string `json:"old_servers,omitempty"`
}

// Parse returns the zero value for anything that is not a revision.
func Parse(data []byte) (r Revision) {
	if json.Unmarshal(data, &r) != nil || r.Number < 1 {
		return Revision{}
	}
	return r
}

// Encode is the inverse of Parse.
func (r Revision) Encode() []byte {
	data, _ := json.Marshal(r) // every field can be encoded
	return append(data, '\n')
}

// ID differs between two revisions that have the same number.
func (r Revision) ID() string { return fmt.Sprintf("%d-%s", r.Number, Digest(r.Hosts)) }

// Own is the digest of the files that came with a File.
func (r Revision) Own() string { return r.Hosts[r.Host] }

// Digest identifies contents by name. It tells nothing about a host's secrets, because it also
// covers a private key.
func Digest(files map[string]string) string {
	sum := sha256.New()
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if name != File {
			_, _ = fmt.Fprintf(sum, "%q %q\n", name, files[name])
		}
	}
	return fmt.Sprintf("%.6x", sum.Sum(nil))
}

// Newest returns the first of the revisions with the highest number.
func Newest(all ...Revision) (newest Revision) {
	for _, r := range all {
		if r.Number > newest.Number {
			newest = r
		}
	}
	return newest
}
