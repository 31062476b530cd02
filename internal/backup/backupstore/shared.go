// SPDX-License-Identifier: Apache-2.0

package backupstore

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// sharedMode marks a directory whose group may read and replace all backups in it. Hosts whose
// users have different IDs share a directory that way.
const sharedMode = fs.ModeSetgid | 0o070

// Share gives a group access to a directory and the backups in it. A directory with other files is
// left as it is. Errors are ignored, because a file server may refuse root: CheckAccess shows the
// result.
func Share(dir string, uid, gid int) {
	root, err := os.OpenRoot(dir) // other hosts can put symbolic links there
	if err != nil {
		return
	}
	defer func() { _ = root.Close() }()
	entries, err := fs.ReadDir(root.FS(), ".")
	info, statErr := root.Stat(".")
	if err != nil || statErr != nil {
		return
	}
	for _, e := range entries {
		if !strings.HasPrefix(strings.TrimPrefix(e.Name(), "."), namePrefix) && e.Name() != "lost+found" {
			return
		}
	}
	if len(entries) > 0 || info.Mode()&sharedMode == sharedMode {
		uid = -1 // a host that is not upgraded yet writes as the owner
	}
	_ = root.Chown(".", uid, gid)
	_ = root.Chmod(".", info.Mode().Perm()|sharedMode)
	for _, e := range entries {
		if e.Type().IsRegular() {
			_ = root.Lchown(e.Name(), -1, gid)
			_ = root.Chmod(e.Name(), 0o660)
		}
	}
}

// shareFile opens a new file to the directory's group, if the directory is shared.
func (d directory) shareFile(f *os.File) {
	if info, err := os.Stat(string(d)); err == nil && info.Mode()&sharedMode == sharedMode {
		_ = f.Chmod(0o660) // some network file systems have fixed modes
	}
}

// MountOf returns the mount point that a path belongs on, and whether it is mounted. It is not if
// only /etc/fstab has it.
func MountOf(path string) (point string, mounted bool) {
	return mountIn(Resolve(path), "/etc/fstab", "/proc/self/mounts")
}

func mountIn(path, fstab, mounts string) (point string, mounted bool) {
	deepest := func(table string) string {
		found := "/"
		text, _ := os.ReadFile(table) // only Linux has both
		for line := range strings.Lines(string(text)) {
			if fields := strings.Fields(line); len(fields) > 2 && fields[0][0] != '#' {
				at := filepath.Clean(strings.ReplaceAll(fields[1], `\040`, " "))
				if len(at) > len(found) && strings.HasPrefix(path+"/", at+"/") {
					found = at
				}
			}
		}
		return found
	}
	wanted := deepest(fstab)
	actual := deepest(mounts)
	return max(wanted, actual), len(actual) >= len(wanted)
}

// Resolve makes a path absolute and follows symbolic links, as far as the path exists.
func Resolve(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		path = abs
	}
	if target, err := filepath.EvalSymlinks(path); err == nil {
		return target
	}
	if parent := filepath.Dir(path); parent != path {
		return filepath.Join(Resolve(parent), filepath.Base(path))
	}
	return path
}

// CheckAccess reports whether this process could continue the store's backups. With write, it also
// stores and removes a small object.
func (s *Store) CheckAccess(ctx context.Context, write bool) error {
	if err := s.Prepare(); err != nil {
		return err
	}
	if write {
		name := "." + namePrefix + "check-" + rand.Text()
		if err := s.objects.put(ctx, name, strings.NewReader("check\n")); err != nil {
			return fmt.Errorf("write to %s: %w", s, withoutPath(err))
		}
		_ = s.objects.remove(ctx, name) // the leader reports a store that keeps everything
	}
	sizes, err := s.objects.list(ctx)
	if err != nil {
		return fmt.Errorf("list %s: %w", s, err)
	}
	newest := ""
	for name := range sizes {
		if _, ok := parseName(name); ok {
			newest = max(newest, name)
		}
	}
	if b, ok := parseName(newest); ok {
		_, err = s.readManifest(ctx, b)
	}
	return err
}

// withoutPath drops the name of a temporary file, so that a lasting error keeps its text.
func withoutPath(err error) error {
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		return pathErr.Err
	}
	return err
}
