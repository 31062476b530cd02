// SPDX-License-Identifier: Apache-2.0

package localfleet

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/backup"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/cluster/divergence"
)

// Names in the directory of a store.
const (
	// nodesDir has each node's data directory.
	nodesDir = "nodes"
	// membersFile in it describes the nodes, once they have formed a cluster.
	membersFile = "members.txt"
	// formerDir is the nodesDir of other nodes, until today's have restored its archiveFile.
	formerDir   = "former"
	archiveFile = "state.snap"
)

// store is the directory that keeps the fleet's data between runs.
//
// The nodes of the last run start on their own data. Other nodes might lack a quorum of those, so
// they form a new cluster from an archive of the old one. A run may be killed between any two steps.
type store string

func (s store) path(names ...string) string {
	return filepath.Join(append([]string{string(s)}, names...)...)
}

func describeMembers(nodes []node) string {
	var lines []string
	for _, n := range nodes {
		var groups []string
		for _, instance := range n.Instances {
			groups = append(groups, instance.Group)
		}
		lines = append(lines, fmt.Sprintf("%s %s replica=%v groups=%q\n", n.ID, n.address(), n.Replica, groups))
	}
	slices.Sort(lines)
	return strings.Join(lines, "")
}

// prepare makes the store ready for these nodes. It returns the archive that they begin from, or "".
func (s store) prepare(nodes []node) (archive string, err error) {
	members, err := os.ReadFile(s.path(nodesDir, membersFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", err
	}
	if string(members) == describeMembers(nodes) {
		return "", nil
	}
	if err := s.setAside(); err != nil {
		return "", err
	}
	if err := os.MkdirAll(s.path(nodesDir), 0o700); err != nil {
		return "", err
	}

	_, err = os.Stat(s.path(formerDir, archiveFile))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	return filepath.Abs(s.path(formerDir, archiveFile))
}

// setAside turns nodesDir into formerDir. If its nodes have no state yet, the formerDir that they
// were to restore stays.
func (s store) setAside() error {
	entries, err := os.ReadDir(s.path(nodesDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	var dirs []string
	for _, entry := range entries {
		if entry.IsDir() {
			dirs = append(dirs, s.path(nodesDir, entry.Name()))
		}
	}
	hasDiverged := slices.ContainsFunc(dirs, divergence.IsMarked)
	dirs = slices.DeleteFunc(dirs, divergence.IsMarked)

	archive, err := os.OpenFile(s.path(nodesDir, archiveFile), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	saved, err := backup.SaveStopped(dirs, archive)
	if err = errors.Join(err, archive.Sync(), archive.Close()); err != nil {
		return errors.Join(err, os.Remove(archive.Name()))
	}
	if !saved && hasDiverged {
		return fmt.Errorf("%s has only data that has diverged", s.path(nodesDir))
	}
	if !saved {
		return os.RemoveAll(s.path(nodesDir))
	}

	if err := errors.Join(fsutil.SyncDir(s.path(nodesDir)), os.RemoveAll(s.path(formerDir))); err != nil {
		return err
	}
	if err := os.Rename(s.path(nodesDir), s.path(formerDir)); err != nil {
		return err
	}
	return fsutil.SyncDir(s.path())
}

// formed records that every node has the state. The former copy goes, because no purge would reach it.
func (s store) formed(nodes []node) error {
	if err := fsutil.WriteFile(s.path(nodesDir, membersFile), []byte(describeMembers(nodes))); err != nil {
		return err
	}
	return os.RemoveAll(s.path(formerDir))
}
