// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"path"
	"slices"
	"strings"
)

// Outcome is how a run changes the directory, and what is left to do on the hosts.
type Outcome struct {
	Changes []Change
	// Added are the hosts that get a directory.
	Added []Host
	// Install are the hosts whose directories change, in an order that keeps each model available.
	Install []Host
	Steps
	// Earlier are the steps of earlier runs, which may have been done by hand.
	Earlier Steps
}

// Change is one change, with all files or directories that get it.
type Change struct {
	Paths []string `json:"paths"`
	// Lines describe the change, without secrets.
	Lines []string `json:"lines"`
}

// LeavingHost is a host that is no longer in the file.
type LeavingHost struct {
	Host `yaml:",inline"`
	// Replaced is set if the host must not be uninstalled, because --replace names it or its
	// address is in use again. Its nodes are only removed from the cluster.
	Replaced bool
	// Nodes are the IDs of its nodes, with the host's own last.
	Nodes []string
	// Certificates are the paths of those nodes' certificates.
	Certificates []string
}

// note describes a change of a file or a subdirectory.
func (p *Plan) note(name string, lines ...string) {
	p.Changes = withChange(p.Changes, name, lines)
}

// withChange adds a path to the change that has the same lines, or else as a new change.
func withChange(changes []Change, name string, lines []string) []Change {
	for i := range changes {
		if slices.Equal(changes[i].Lines, lines) {
			changes[i].Paths = append(changes[i].Paths, name)
			return changes
		}
	}
	return append(changes, Change{Paths: []string{name}, Lines: lines})
}

// retire plans to move what is no longer needed into replacedDir. It returns the new path.
func (p *Plan) retire(name, why string) string {
	last, free := p.retiredNames(name)
	if p.has(name) {
		p.moves = append(p.moves, move{from: name, to: free})
		p.note(name, why+"; it moves to "+free)
		return p.Path(free)
	}

	p.note(name, why)
	if last != "" { // an interrupted run has already moved it
		return p.Path(last)
	}
	return p.Path(free)
}

// retiredNames returns two of a file's numbered names in replacedDir: the last one that exists, or
// "", and the next free one.
func (p *Plan) retiredNames(name string) (last, free string) {
	flattened := strings.ReplaceAll(name, "/", "-")
	for number := 1; ; number++ {
		candidate := path.Join(replacedDir, fmt.Sprintf("%s.%d", flattened, number))
		if !p.has(candidate) {
			return last, candidate
		}
		last = candidate
	}
}
