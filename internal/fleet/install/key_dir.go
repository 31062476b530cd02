// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"cmp"
	"errors"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/security/confine"
)

// KeyDir has the host's private keys, and /etc/hanode has links to them. A confined server cannot open
// this directory. If it could not open /etc/hanode, it would also lose each file in /etc that is
// replaced while it runs, such as resolv.conf.
const KeyDir = "/var/lib/hanode-keys"

// ServerKeyDir is the part of KeyDir that a node's own server can read.
func ServerKeyDir(nodeID string) string {
	return filepath.Join(KeyDir, "servers", url.PathEscape(nodeID))
}

// storeKeys gives a place in KeyDir to the keys of a node, and to those that only its server may read.
func (s secrets) storeKeys(files map[string][]byte, unit Unit, o config.Options) {
	// A container that mounts the directory could not follow a link.
	mountsFiles := containerOf(o) != nil && strings.Contains(strings.Join(o.Child.Command, " "), unit.configDir())
	if len(o.Child.Command) > 0 && !mountsFiles {
		isServerKey := map[string]bool{}
		for _, in := range o.Instances {
			isServerKey[unit.pathOf(in.KeyFile)] = true
		}
		for path, data := range files {
			isKey := isServerKey[path] || filepath.Ext(path) == ".key"
			if isKey && data != nil && filepath.Dir(path) == unit.configDir() && !s.rootOnly[path] {
				s.stored[path] = filepath.Join(ServerKeyDir(o.NodeID), filepath.Base(path))
			}
		}
	}

	for _, name := range []string{o.TLS.Key, o.Gate.TLS.Key} {
		if path := unit.pathOf(name); files[path] != nil {
			s.stored[path] = filepath.Join(KeyDir, "nodes", url.PathEscape(o.NodeID), filepath.Base(path))
		}
	}
}

// writeLinked writes the file at StoredAt, and then replaces path with a link to it. A node that reads
// path meanwhile always finds a whole key.
func (f *hostFile) writeLinked(path string) error {
	stored := *f
	stored.StoredAt = ""
	if err := cmp.Or(stored.write(f.StoredAt), os.MkdirAll(filepath.Dir(path), 0o755)); err != nil {
		return err
	}
	if target, _ := os.Readlink(path); target == f.StoredAt {
		return nil
	}
	draft := filepath.Join(filepath.Dir(path), ".link")
	_ = os.Remove(draft) // only an interrupted run leaves one
	return cmp.Or(os.Symlink(f.StoredAt, draft), os.Rename(draft, path), fsutil.SyncDir(filepath.Dir(path)))
}

// storedAt returns the file in KeyDir that path links to, or "".
func storedAt(path string) string {
	if target, _ := os.Readlink(path); confine.Within(target, KeyDir) {
		return target
	}
	return ""
}

// removeStored removes the file in KeyDir that path links to, if any.
func removeStored(path string) error {
	stored := storedAt(path)
	if stored == "" {
		return nil
	}
	if err := os.Remove(stored); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	_ = os.Remove(filepath.Dir(stored)) // unless it has other files
	return nil
}
