// SPDX-License-Identifier: Apache-2.0

package child

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/base/proc"
)

// lockPrefix is in the only directory that all units can write to. Later releases must use the same
// files.
const lockPrefix = "/dev/shm/hastate-spare-gpu-"

var gpuName = regexp.MustCompile(`^[\w-]{1,64}$`)

// gpuLocks exclude the other spares of a host from some GPUs. Each is a flock on a file that the
// keeper and the server inherit, so it outlasts this process for as long as they do. While it is
// held, the file has its holder's mark. A mark in a free file is that of a holder that has crashed.
// A nil *gpuLocks has no GPUs.
type gpuLocks struct {
	names []string

	mu    sync.Mutex // guards all below
	files []*os.File
	// ids are equal for all who lock the same files.
	ids  []string
	held bool
}

func (g *gpuLocks) open() error {
	if g == nil {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // the file's own identity has to do without it
	for _, name := range g.names[len(g.files):] {
		var stat unix.Stat_t
		//nolint:gosec // gpuName has checked it
		file, err := os.OpenFile(lockPrefix+name, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
		if err == nil {
			err = unix.Fstat(int(file.Fd()), &stat)
		}
		if err == nil && int(stat.Uid) != os.Geteuid() {
			err = errors.Join(fmt.Errorf("%s belongs to user %d", file.Name(), stat.Uid), file.Close())
		}
		if err != nil {
			return fmt.Errorf("open the lock of spare GPU %s (all of a host's spares must run as one user): %w",
				name, err)
		}
		g.files = append(g.files, file)
		g.ids = append(g.ids, fmt.Sprintf("%.8s-%x-%x", boot, stat.Dev, stat.Ino))
	}
	return nil
}

// lock takes all of the locks or none. It returns the marks of holders that have crashed.
func (g *gpuLocks) lock() (crashed []string, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for i, file := range g.files {
		if err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
			g.unlockFiles()
			return nil, fmt.Errorf("GPU %s is still locked by %q: %w", g.names[i], markIn(file), err)
		}
		if mark := markIn(file); mark != "" && !g.held {
			crashed = append(crashed, mark)
		}
	}
	return crashed, nil
}

// sign completes lock, once nothing of the former holders is left.
func (g *gpuLocks) sign(mark string) (err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, file := range g.files {
		_, failed := file.WriteAt([]byte(mark+"\x00"), 0)
		err = errors.Join(err, failed)
	}
	g.held = true
	return err
}

// unlock frees the GPUs. It keeps the marks of others.
func (g *gpuLocks) unlock() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, file := range g.files {
		if g.held {
			_ = file.Truncate(0) // it cannot fail in memory
		}
	}
	g.held = false
	g.unlockFiles()
}

func (g *gpuLocks) unlockFiles() {
	for _, file := range g.files {
		_ = unix.Flock(int(file.Fd()), unix.LOCK_UN) // the file is open
	}
}

func (g *gpuLocks) isHeld() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.held
}

func markIn(file *os.File) string {
	text := make([]byte, 2*unix.PathMax)
	n, _ := file.ReadAt(text, 0) // it ends early
	mark, _, _ := strings.Cut(string(text[:n]), "\x00")
	return mark
}

// passOn returns a keeper's extra files. The locks come after the last descriptor that it sets up
// for the server, which therefore inherits them.
func (g *gpuLocks) passOn(files ...*os.File) []*os.File {
	if g == nil {
		return files
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Concat(files, make([]*os.File, proc.KillPipeFD-2-len(files)), g.files)
}

// handOver gives the files away for a reload, in whatever state they are.
func (g *gpuLocks) handOver() (files []*os.File) {
	if g == nil {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	files = g.files
	g.files = nil
	return files
}

// adopt replaces the files with those of the previous process, and reports whether they are for the
// same GPUs.
func (g *gpuLocks) adopt(names []string, files []*os.File, mark string) (same bool) {
	same = g == nil && len(names) == 0 || g != nil && slices.Equal(g.names, names)
	if same && g != nil {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.files, files = files, g.files
		g.held = markIn(g.files[0]) == mark
	}
	for _, file := range files {
		_ = file.Close() // nothing is buffered
	}
	return same
}
