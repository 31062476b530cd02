// SPDX-License-Identifier: Apache-2.0

package child

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"
)

const (
	// A scan reads the memory maps of many processes. A start may cause shmScanBurst of them at
	// once, and programs that keep creating files cause one in each shmScanInterval.
	shmScanBurst    = 200
	shmScanInterval = time.Second
	// shmScanPatience is how long a keeper's exit waits for a scan in progress.
	shmScanPatience = time.Second
)

// shmWatcher records the files in shmDir that a keeper's server creates and uses as shared memory.
//
// Linux does not tell who has created a file. But its creator has it open from the start, so if
// nobody has closed it yet, and only the server's processes have it, one of them has created it.
// That holds however late the watcher looks. A file that it cannot prove to be the server's stays.
type shmWatcher struct {
	record shmRecord
	// dir is shmDir as /proc names it, and device is its file system.
	dir    string
	device uint64
	// events is the inotify descriptor, and buffer is for reading it.
	events int
	buffer []byte
	// files are those that were created since the start, and may be the server's, by name.
	files map[string]*shmFile
	// scanning has a token during a scan.
	scanning chan struct{}
}

// shmFile is what is known about a new file.
type shmFile struct {
	// inode is 0 before the first scan.
	inode uint64
	// due is set until a scan has seen the processes that have opened it.
	due bool
	// closed is set once a process has closed it, and has unmapped it.
	closed bool
	// created is set once it is certain that the server has created it.
	created bool
	// recorded is set once the server has also used it as shared memory.
	recorded bool
	// forgotten is set once it is no longer watched.
	forgotten bool
}

// watchSharedMemory must precede the server's start. It returns nil on a host without shmDir.
func watchSharedMemory(mark string) (*shmWatcher, error) {
	dir, err := filepath.EvalSymlinks(shmDir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil //nolint:nilnil // there is nothing to watch
	}
	var stat unix.Stat_t
	if err := errors.Join(err, unix.Stat(dir, &stat)); err != nil {
		return nil, err
	}
	events, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("inotify: %w", err)
	}
	const mask = unix.IN_CREATE | unix.IN_OPEN | unix.IN_CLOSE | unix.IN_DELETE | unix.IN_MOVE | unix.IN_EXCL_UNLINK
	if _, err := unix.InotifyAddWatch(events, dir, mask); err != nil {
		return nil, errors.Join(fmt.Errorf("inotify: %w", err), unix.Close(events))
	}
	return &shmWatcher{
		record: shmRecordOf(mark), dir: dir, device: stat.Dev, events: events, buffer: make([]byte, 16<<10),
		files: map[string]*shmFile{}, scanning: make(chan struct{}, 1),
	}, nil
}

// run watches until the keeper exits, or until it cannot record a file.
func (w *shmWatcher) run(server int) error {
	// Another program may open and close a file all the time.
	reads := rate.NewLimiter(rate.Every(10*time.Millisecond), 10*shmScanBurst)
	scans := rate.NewLimiter(rate.Every(shmScanInterval), shmScanBurst)
	for {
		for len(w.dueFiles()) == 0 {
			_ = reads.Wait(context.Background())                                  // it has no deadline
			readable := []unix.PollFd{{Fd: int32(w.events), Events: unix.POLLIN}} //nolint:gosec // a descriptor
			_, _ = unix.Poll(readable, -1)                                        // a signal may interrupt it
			w.readEvents()
		}
		_ = scans.Wait(context.Background())

		w.scanning <- struct{}{}
		err := w.scan(server)
		<-w.scanning
		if err != nil {
			return err
		}
	}
}

// finish waits for a scan in progress, which may have seen the server just before it crashed.
func (w *shmWatcher) finish() {
	select {
	case w.scanning <- struct{}{}:
	case <-time.After(shmScanPatience): // a process that is stuck in a driver blocks its maps
	}
}

// readEvents applies the events that have happened so far.
func (w *shmWatcher) readEvents() {
	moved := map[uint32]*shmFile{}
	for {
		length, err := unix.Read(w.events, w.buffer)
		if err != nil {
			return
		}
		for rest := w.buffer[:length]; len(rest) > 0; {
			var event unix.InotifyEvent
			event.Mask = binary.NativeEndian.Uint32(rest[4:])
			event.Cookie = binary.NativeEndian.Uint32(rest[8:])
			end := unix.SizeofInotifyEvent + binary.NativeEndian.Uint32(rest[12:])
			name := bytes.TrimRight(rest[unix.SizeofInotifyEvent:end], "\x00")
			w.apply(event, string(name), moved)
			rest = rest[end:]
		}
	}
}

// apply applies one event. moved has the files that are being renamed, by the event's cookie.
func (w *shmWatcher) apply(event unix.InotifyEvent, name string, moved map[uint32]*shmFile) {
	file := w.files[name]
	switch {
	case event.Mask&unix.IN_Q_OVERFLOW != 0: // any file may have been closed or replaced
		for name, file := range w.files {
			if !file.created {
				w.forget(name)
			}
		}
	case event.Mask&unix.IN_ISDIR != 0:
	case event.Mask&unix.IN_CREATE != 0:
		w.files[name] = &shmFile{due: true}
	case event.Mask&unix.IN_MOVED_TO != 0:
		w.forget(name)
		if file := moved[event.Cookie]; file != nil {
			w.files[name] = file
		}
	case file == nil:
	case event.Mask&unix.IN_MOVED_FROM != 0:
		moved[event.Cookie] = file
		delete(w.files, name)
	case event.Mask&unix.IN_DELETE != 0:
		w.forget(name)
	case event.Mask&unix.IN_CLOSE != 0:
		file.closed = true
	case event.Mask&unix.IN_OPEN != 0:
		file.due = !file.recorded
	}
}

// forget drops a file that is gone, or is not the server's.
func (w *shmWatcher) forget(name string) {
	file := w.files[name]
	if file == nil {
		return
	}
	if file.recorded {
		_ = os.Remove(w.record.entry(file.inode)) // without its file, an entry has no effect
	}
	file.forgotten = true
	delete(w.files, name)
}

// dueFiles returns the files that need a scan, and forgets those that no scan could claim.
func (w *shmWatcher) dueFiles() (due []*shmFile) {
	for name, file := range w.files {
		if !file.due {
			continue
		}
		stat, isOwn := statOwnFile(filepath.Join(w.dir, name))
		switch {
		case stat.Ino == 0: // the next event says whether it was renamed or deleted
		case !isOwn, !file.created && file.closed, file.created && file.inode != stat.Ino:
			w.forget(name)
		default:
			file.inode = stat.Ino
			due = append(due, file)
		}
	}
	return due
}

// scan looks for the due files in the server's processes. It begins with the first of those, which
// is quick, because the server may be about to crash.
func (w *shmWatcher) scan(server int) error {
	due := w.dueFiles()
	for _, file := range due {
		file.due = false
	}
	if err := w.claim(due, []int{server}); err != nil {
		return err
	}
	due = slices.DeleteFunc(due, func(file *shmFile) bool { return file.recorded })
	if len(due) == 0 {
		return nil
	}
	return w.claim(due, descendants())
}

// claim records those of the files that the given processes of the server have created, and use as
// shared memory. A file that is only written, such as a copy of the weights, is meant to last.
func (w *shmWatcher) claim(files []*shmFile, processes []int) error {
	used := w.usedBy(processes)
	w.readEvents()
	var candidates []*shmFile
	for _, file := range files {
		_, isUsed := used[file.inode]
		if isUsed && !file.created && !file.closed {
			candidates = append(candidates, file)
		}
	}
	if err := w.confirmCreator(candidates, processes); err != nil {
		return err
	}

	for _, file := range files {
		if file.created && !file.forgotten && used[file.inode] {
			if err := w.record.add(file.inode); err != nil {
				return err
			}
			file.recorded = true
		}
	}
	return nil
}

// confirmCreator sets created in those of the files that no other process has. The given processes
// have had each of them before anyone closed it.
func (w *shmWatcher) confirmCreator(files []*shmFile, processes []int) error {
	if len(files) == 0 {
		return nil
	}
	own := append(descendants(), processes...)
	all, err := procfs.AllProcs()
	if err != nil {
		return err
	}
	var others []int
	for _, p := range all {
		if !slices.Contains(own, p.PID) {
			others = append(others, p.PID)
		}
	}
	usedByOthers := w.usedBy(others)

	// A close during that scan was the server's if it has lost the file, as in a crash.
	stillUsed := w.usedBy(processes)
	w.readEvents()
	for _, file := range files {
		_, isShared := usedByOthers[file.inode]
		_, isStillUsed := stillUsed[file.inode]
		closedByAnother := file.closed && isStillUsed
		file.created = !isShared && !closedByAnother
	}
	return nil
}

// usedBy returns the inodes of the files in the directory that processes have open or mapped. The
// value is true for one that they can both read and write. A process that has exited, or that /proc
// hides, has none.
func (w *shmWatcher) usedBy(processes []int) map[uint64]bool {
	used := map[uint64]bool{}
	for _, pid := range processes {
		// Descriptors come first, because a program may close one as soon as it has mapped the file.
		links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
		for _, link := range links {
			target, _ := os.Readlink(link)
			var file, descriptor unix.Stat_t
			if !strings.HasPrefix(target, w.dir+"/") || unix.Stat(link, &file) != nil || file.Dev != w.device {
				continue
			}
			const readWrite = unix.S_IRUSR | unix.S_IWUSR
			isWritable := unix.Lstat(link, &descriptor) == nil && descriptor.Mode&readWrite == readWrite
			used[file.Ino] = used[file.Ino] || isWritable
		}

		p, err := procfs.NewProc(pid)
		if err != nil {
			continue
		}
		mappings, _ := p.ProcMaps()
		for _, m := range mappings {
			if m.Dev == w.device {
				used[m.Inode] = used[m.Inode] || m.Perms.Shared && m.Perms.Write
			}
		}
	}
	return used
}

// descendants returns the IDs of the server's processes.
func descendants() (processes []int) {
	relatives, _ := family(os.Getpid()) // without them, no file is claimed
	for _, r := range relatives {
		processes = append(processes, r.PID)
	}
	return processes
}
