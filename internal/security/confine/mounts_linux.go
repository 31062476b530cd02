// SPDX-License-Identifier: Apache-2.0

package confine

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// withMountNamespace returns attributes for a process that may mount in a namespace of its own. For
// any user but root, that takes a user namespace, in which the process keeps its IDs.
func withMountNamespace(sys syscall.SysProcAttr) *syscall.SysProcAttr {
	sys.Cloneflags |= unix.CLONE_NEWNS
	if uid := os.Geteuid(); uid != 0 {
		gid := os.Getegid()
		sys.Cloneflags |= unix.CLONE_NEWUSER
		sys.UidMappings = []syscall.SysProcIDMap{{ContainerID: uid, HostID: uid, Size: 1}}
		sys.GidMappings = []syscall.SysProcIDMap{{ContainerID: gid, HostID: gid, Size: 1}}
		sys.AmbientCaps = []uintptr{unix.CAP_SYS_ADMIN}
	}
	return &sys
}

// cover mounts something empty over each hidden path of a resolved policy, and puts the exceptions
// back.
func (p Policy) cover() error {
	// The host's later mounts still arrive, and these do not leave.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("separate the mounts: %w", err)
	}
	workDir, _ := unix.Getwd() // it may have been removed

	// The descriptors close when the program starts.
	trees := map[string]int{}
	for _, path := range slices.Concat(p.Readable, p.Writable) {
		tree, err := copyTree(path, slices.Contains(p.Readable, path))
		if err != nil {
			return fmt.Errorf("keep %s: %w", path, err)
		}
		trees[path] = tree
	}

	// A directory comes before what is in it.
	paths := slices.Compact(slices.Sorted(slices.Values(slices.Concat(p.Hidden, p.Readable, p.Writable))))
	var covers []string
	for _, path := range paths {
		var err error
		switch isHidden := p.Hides(path); {
		case isHidden == p.Hides(filepath.Dir(path)):
		case isHidden:
			err = coverPath(path)
			covers = append(covers, path)
		default:
			err = attachTree(trees[path], path)
		}
		if err != nil {
			return fmt.Errorf("mount %s: %w", path, err)
		}
	}

	// What the server wrote into a cover would be lost without an error.
	for _, path := range covers {
		if err := unix.MountSetattr(
			unix.AT_FDCWD,
			path,
			0,
			&unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY},
		); err != nil {
			return fmt.Errorf("make %s read-only: %w", path, err)
		}
	}

	// The working directory would otherwise lead under a cover.
	if p.Hides(workDir) {
		if err := unix.Chdir(workDir); err != nil {
			_ = unix.Chdir("/")
		}
	}
	return nil
}

// copyTree returns a mount of a path that is not attached anywhere.
func copyTree(path string, readOnly bool) (int, error) {
	tree, err := unix.OpenTree(unix.AT_FDCWD, path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
	if err == nil && readOnly {
		err = unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
	}
	return tree, err
}

// coverPath makes a directory or a file look empty.
func coverPath(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if info.IsDir() {
		return unix.Mount("hidden", path, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=0700,size=64k")
	}
	return unix.Mount(os.DevNull, path, "", unix.MS_BIND, "")
}

// attachTree mounts the result of copyTree at a path that is inside a cover.
func attachTree(tree int, path string) error {
	var stat unix.Stat_t
	if err := cmp.Or(unix.Fstat(tree, &stat), os.MkdirAll(filepath.Dir(path), 0o700)); err != nil {
		return err
	}
	var err error
	if stat.Mode&unix.S_IFMT == unix.S_IFDIR {
		err = os.Mkdir(path, 0o700)
	} else {
		err = os.WriteFile(path, nil, 0o600)
	}
	if err != nil {
		return err
	}
	return unix.MoveMount(tree, "", unix.AT_FDCWD, path, unix.MOVE_MOUNT_F_EMPTY_PATH)
}
