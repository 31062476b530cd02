// SPDX-License-Identifier: Apache-2.0

package confine

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Landlock can only allow a directory with all that is below it. So the directories above a hidden
// path are frozen: each of their other entries is allowed by itself, and none can be added, removed
// or renamed. An entry that another process adds or replaces later is denied until the next start.

// The versions of Landlock that have added something.
const (
	// landlockRefer is that of Linux 5.19. Before it, no file could be moved to another directory.
	landlockRefer    = 2
	landlockTruncate = 3
	// landlockScopes is that of Linux 6.12.
	landlockScopes = 6
)

const (
	// fileRights apply to files. The use of devices and the listing of directories stay free.
	fileRights = unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_WRITE_FILE |
		unix.LANDLOCK_ACCESS_FS_TRUNCATE
	allRights = fileRights | unix.LANDLOCK_ACCESS_FS_REFER |
		unix.LANDLOCK_ACCESS_FS_REMOVE_DIR | unix.LANDLOCK_ACCESS_FS_REMOVE_FILE |
		unix.LANDLOCK_ACCESS_FS_MAKE_DIR | unix.LANDLOCK_ACCESS_FS_MAKE_REG | unix.LANDLOCK_ACCESS_FS_MAKE_SYM |
		unix.LANDLOCK_ACCESS_FS_MAKE_SOCK | unix.LANDLOCK_ACCESS_FS_MAKE_FIFO |
		unix.LANDLOCK_ACCESS_FS_MAKE_CHAR | unix.LANDLOCK_ACCESS_FS_MAKE_BLOCK
)

var errNoLandlock = errors.New("preventing that needs Linux 5.19 or later, with Landlock")

// landlockVersion returns 0 if the kernel or a filter does not offer Landlock. Tests replace it.
var landlockVersion = func() int {
	version, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	if errno != 0 {
		return 0
	}
	return int(version) //nolint:gosec // it is small
}

// frozenDirs returns the directories that lead to a hidden path, and are not hidden themselves.
func (p Policy) frozenDirs() (dirs []string) {
	for _, path := range p.Hidden {
		for path != "/" {
			path = filepath.Dir(path)
			if !p.Hides(path) {
				dirs = append(dirs, path)
			}
		}
	}
	slices.Sort(dirs)
	return slices.Compact(dirs)
}

// prepareFrozenDirs creates the directories that a server would create in frozen ones: its caches,
// and one for its temporary files.
func prepareFrozenDirs(frozen, caches []string) {
	for _, cache := range caches {
		parent := filepath.Dir(cache)
		for !exists(parent) && parent != "/" {
			parent = filepath.Dir(parent)
		}
		if target, _ := filepath.EvalSymlinks(parent); slices.Contains(frozen, target) {
			_ = os.MkdirAll(cache, 0o700) // the server reports what it lacks
		}
	}

	shared, _ := filepath.EvalSymlinks(os.TempDir())
	if !slices.Contains(frozen, shared) {
		return
	}
	own := filepath.Join(shared, fmt.Sprintf("hastate-%d", os.Geteuid()))
	_ = os.Mkdir(own, 0o700) // it may exist
	if info, err := os.Lstat(own); err == nil && info.IsDir() && int(info.Sys().(*syscall.Stat_t).Uid) == os.Geteuid() {
		_ = os.Setenv("TMPDIR", own)
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// allowedPaths returns the rights for each path of a resolved policy that needs a rule.
func (p Policy) allowedPaths(frozen []string) map[string]uint64 {
	allowed := map[string]uint64{"/": allRights}
	for _, dir := range frozen {
		entries, _ := os.ReadDir(dir) // what cannot be listed stays denied
		for _, entry := range entries {
			if entry.Type() != fs.ModeSymlink {
				allowed[filepath.Join(dir, entry.Name())] = allRights
			}
		}
	}
	for _, path := range p.Writable {
		allowed[path] = allRights
	}
	for _, path := range p.Readable {
		allowed[path] = unix.LANDLOCK_ACCESS_FS_READ_FILE
	}
	for _, path := range slices.Concat(frozen, p.Hidden) {
		delete(allowed, path)
	}
	return allowed
}

// enterLandlock restricts the calling thread to a resolved policy.
func (p Policy) enterLandlock(version int, frozen []string) error {
	handled := unix.LandlockRulesetAttr{Handled_access_fs: allRights}
	if version < landlockTruncate {
		handled.Handled_access_fs &^= unix.LANDLOCK_ACCESS_FS_TRUNCATE
	}
	// Abstract sockets stay open, because CUDA shares memory between processes through them.
	if version >= landlockScopes {
		handled.Scoped = unix.LANDLOCK_SCOPE_SIGNAL
	}
	ruleset, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET,
		uintptr(unsafe.Pointer(&handled)), unsafe.Sizeof(handled), 0) //nolint:gosec // the kernel only reads it
	if errno != 0 {
		return fmt.Errorf("create a Landlock ruleset: %w", errno)
	}

	// The ruleset closes, and a goroutine that hangs ends, when the program starts.
	allowed := p.allowedPaths(frozen)
	results := make(chan error, len(allowed))
	for path, rights := range allowed {
		go func() { results <- allow(ruleset, path, rights&handled.Handled_access_fs) }()
	}
	if err := collect(results, len(allowed)); err != nil {
		return err
	}

	_, _, errno = unix.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, ruleset, 0, 0)
	if errno != 0 {
		return fmt.Errorf("enter a Landlock domain: %w", errno)
	}
	return nil
}

// collect returns the first error among the results that arrive within mountPatience.
func collect(results <-chan error, count int) error {
	timeout := time.After(mountPatience)
	for range count {
		select {
		case err := <-results:
			if err != nil {
				return err
			}
		case <-timeout:
			return nil
		}
	}
	return nil
}

// allow adds a rule, unless the path is gone or is closed to this user anyway.
func allow(ruleset uintptr, path string, rights uint64) error {
	const flags = unix.O_PATH | unix.O_CLOEXEC | unix.O_NOFOLLOW
	// O_DIRECTORY also triggers an automount. A rule on its empty mount point would have no effect.
	fd, err := unix.Open(path, flags|unix.O_DIRECTORY, 0)
	if errors.Is(err, unix.ENOTDIR) {
		rights &= fileRights
		fd, err = unix.Open(path, flags, 0)
	}
	if err != nil {
		return nil
	}
	defer func() { _ = unix.Close(fd) }()

	rule := unix.LandlockPathBeneathAttr{Allowed_access: rights, Parent_fd: int32(fd)} //nolint:gosec // a file
	_, _, errno := unix.Syscall6(unix.SYS_LANDLOCK_ADD_RULE, ruleset, unix.LANDLOCK_RULE_PATH_BENEATH,
		uintptr(unsafe.Pointer(&rule)), 0, 0, 0) //nolint:gosec // the kernel only reads it
	// EBADFD is for a file that Landlock never denies, such as a mounted namespace.
	if errno != 0 && errno != unix.EBADFD {
		return fmt.Errorf("add a Landlock rule for %s: %w", path, errno)
	}
	return nil
}
