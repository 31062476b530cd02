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
	// No event tells that a file is mapped. So one that the server has only opened is looked at again
	// after shmFirstRescan, and then at intervals that double up to shmLastRescan.
	shmFirstRescan = 5 * time.Millisecond
	shmLastRescan  = time.Minute
)

// shmWatcher records the files in shmDir that a keeper's server has created, for as long as it has
// them mapped for writing. Any other file, such as a database or a copy of the weights, may be meant
// to last.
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
	// shared is set once another process was seen with it, before it was known to be the server's.
	shared bool
	// created is set once it is certain that the server has created it.
	created bool
	// isOpen is set if the server had it open at the latest scan, but not mapped for writing.
	isOpen bool
	// mappedBy has the processes that were last seen with it mapped for writing. It is in the record
	// unless this is empty.
	mappedBy []int
	// forgotten is set once it is no longer watched.
	forgotten bool
}

// shmUse is how some processes use a file that they have open or mapped.
type shmUse struct {
	// mappedBy has those that have it mapped as shared and writable.
	mappedBy []int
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
	rescanDelay := shmFirstRescan
	for {
		rescanAt := time.Now().Add(rescanDelay)
		for len(w.dueFiles()) == 0 && time.Now().Before(rescanAt) {
			_ = reads.Wait(context.Background()) // it has no deadline
			w.awaitEvents(time.Until(rescanAt))
		}

		rescanDelay = min(2*rescanDelay, shmLastRescan)
		if len(w.dueFiles()) > 0 {
			rescanDelay = shmFirstRescan
		}
		for _, file := range w.files {
			file.due = file.due || file.created && file.isOpen
		}
		if len(w.dueFiles()) == 0 {
			continue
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

// awaitEvents waits for events for a limited time, and applies them.
func (w *shmWatcher) awaitEvents(limit time.Duration) {
	readable := []unix.PollFd{{Fd: int32(w.events), Events: unix.POLLIN}} //nolint:gosec // a descriptor
	_, _ = unix.Poll(readable, int(max(limit.Milliseconds(), 1)))         // a signal may interrupt it
	w.readEvents()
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
		file.due = true
	case event.Mask&unix.IN_OPEN != 0:
		file.due = true
	}
}

// forget drops a file that is gone, or is not the server's.
func (w *shmWatcher) forget(name string) {
	file := w.files[name]
	if file == nil {
		return
	}
	w.release(file)
	file.forgotten = true
	delete(w.files, name)
}

// release takes a file out of the record.
func (w *shmWatcher) release(file *shmFile) {
	if len(file.mappedBy) > 0 {
		_ = os.Remove(w.record.entry(file.inode))
		file.mappedBy = nil
	}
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
		case !isOwn, !file.created && (file.closed || file.shared), file.created && file.inode != stat.Ino:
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
	unmapped, err := w.claim(due, []int{server})
	if err == nil && len(unmapped) > 0 {
		unmapped, err = w.claim(unmapped, descendants())
	}

	// A process that lives on without a file has finished it. One that has died has left it behind.
	for _, file := range unmapped {
		if slices.ContainsFunc(file.mappedBy, hasMemory) {
			w.release(file)
		}
	}
	return err
}

// claim records those of the files that the given processes of the server have created and mapped,
// and returns the others.
func (w *shmWatcher) claim(files []*shmFile, processes []int) (unmapped []*shmFile, err error) {
	used := w.usedBy(processes)
	w.readEvents()
	var candidates []*shmFile
	for _, file := range files {
		_, isUsed := used[file.inode]
		if isUsed && !file.created && !file.closed && !file.shared {
			candidates = append(candidates, file)
		}
	}
	if err := w.confirmCreator(candidates, processes); err != nil {
		return nil, err
	}

	for _, file := range files {
		use, isUsed := used[file.inode]
		isMapped := len(use.mappedBy) > 0
		file.isOpen = isUsed && !isMapped
		if !isMapped || !file.created || file.forgotten {
			unmapped = append(unmapped, file)
			continue
		}
		if err := w.record.add(file.inode); err != nil {
			return nil, err
		}
		file.mappedBy = use.mappedBy
	}
	return unmapped, nil
}

// confirmCreator sets created in those of the files that no other process has. The given processes
// have had each of them before anyone closed it.
func (w *shmWatcher) confirmCreator(files []*shmFile, processes []int) error {
	if len(files) == 0 {
		return nil
	}
	all, err := procfs.AllProcs()
	if err != nil {
		return err
	}
	own := append(descendants(), processes...) // afterward, or a new one would count as another's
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
		_, file.shared = usedByOthers[file.inode]
		_, isStillUsed := stillUsed[file.inode]
		closedByAnother := file.closed && isStillUsed
		file.created = !file.shared && !closedByAnother
	}
	return nil
}

// usedBy returns the files in the directory that processes have open or mapped, by inode. A process
// that has exited, or that /proc hides, has none.
func (w *shmWatcher) usedBy(processes []int) map[uint64]shmUse {
	used := map[uint64]shmUse{}
	for _, pid := range processes {
		// Descriptors come first, because a program may close one as soon as it has mapped the file.
		links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
		for _, link := range links {
			target, _ := os.Readlink(link)
			var file unix.Stat_t
			if !strings.HasPrefix(target, w.dir+"/") || unix.Stat(link, &file) != nil || file.Dev != w.device {
				continue
			}
			if _, isKnown := used[file.Ino]; !isKnown {
				used[file.Ino] = shmUse{}
			}
		}

		p, err := procfs.NewProc(pid)
		if err != nil {
			continue
		}
		mappings, _ := p.ProcMaps()
		for _, m := range mappings {
			if m.Dev != w.device {
				continue
			}
			use := used[m.Inode]
			if m.Perms.Shared && m.Perms.Write {
				use.mappedBy = append(use.mappedBy, pid)
			}
			used[m.Inode] = use
		}
	}
	return used
}

// hasMemory reports whether a process runs. One that exits loses this link before its mappings end.
func hasMemory(pid int) bool {
	_, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
	return err == nil
}

// descendants returns the IDs of the server's processes.
func descendants() (processes []int) {
	relatives, _ := family(os.Getpid()) // without them, no file is claimed
	for _, r := range relatives {
		processes = append(processes, r.PID)
	}
	return processes
}
