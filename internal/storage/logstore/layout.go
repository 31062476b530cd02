// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hastate/hastate"
)

const (
	// newSuffix is of a log that is being made, oldSuffix of one that a migrated log
	// has taken the place of.
	newSuffix = ".migrating"
	oldSuffix = ".migrated"
)

// PathIn is where a data folder keeps a log of a kind.
func PathIn(dir string, kind Kind) string {
	if kind == Segments {
		return filepath.Join(dir, "raft.seg")
	}
	return filepath.Join(dir, "raft.db")
}

// Find says which kind of log a data folder has; empty if it has none. A folder in which
// a migration was interrupted is refused.
func Find(dir string) (Kind, error) {
	var found Kind
	for _, kind := range Kinds {
		there, err := exists(PathIn(dir, kind))
		if err != nil {
			return "", err
		}
		if there && found != "" {
			return "", fmt.Errorf("%w: the data directory %s has two logs, %s and %s: "+
				"move away the one that this node did not write last, "+
				"or the whole data directory if you do not know which",
				hastate.ErrPrecondition, dir, filepath.Base(PathIn(dir, found)), filepath.Base(PathIn(dir, kind)))
		}
		if there {
			found = kind
		}
		was, err := exists(PathIn(dir, kind) + oldSuffix)
		if err != nil {
			return "", err
		}
		if was {
			return "", fmt.Errorf(
				"%w: a log migration was interrupted in the data directory %s: run hanode migrate-log again",
				hastate.ErrPrecondition, dir,
			)
		}
	}
	return found, nil
}

func exists(path string) (bool, error) {
	_, err := os.Lstat(path)
	switch {
	case err == nil:
		return true, nil
	case errors.Is(err, fs.ErrNotExist):
		return false, nil
	}
	return false, fmt.Errorf("find the log: %w", err)
}
