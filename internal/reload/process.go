// SPDX-License-Identifier: Apache-2.0

//go:build linux

// Package reload replaces a running program with a new process, which inherits its listeners and
// pipes.
//
// The first process never exits before the last: it becomes the parent of all later ones, so a
// service manager keeps watching the same PID. Later processes die when the first one does, unless they
// have called Outlive.
// Different releases talk to each other here, so file names and JSON fields must stay compatible.
package reload

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"os/exec"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/base/retry"
)

const (
	// Flag is the first argument of a process that another has started.
	Flag = "--reloaded"
	// linkFD is the socket to the previous process. The inherited files follow it.
	linkFD = 3
	// parentFile names the socket to the first process.
	parentFile = "parent"
)

// Process is this process's part in reloads. It is not safe for concurrent use.
type Process struct {
	// Executable is the path by which the first process was started, with its symbolic links.
	Executable string
	// inherited are the files of the previous process that are not in use yet.
	inherited map[string]*os.File
	// kept are the files that go to the next process.
	kept map[string]*os.File
	// previous is the link to the previous process, and nil in the first one.
	previous *os.File
	// children is nil in all processes but the first.
	children *os.File
	current  int
	// orphaned is the argument of Outlive, or nil.
	orphaned atomic.Pointer[func()]
}

type message struct {
	Executable string
	Files      []string
	State      any
}

// First returns the Process of a program that was started without Flag.
func First() *Process {
	self, _ := os.Executable() // Start reports an empty path
	if path, err := exec.LookPath(os.Args[0]); err == nil {
		a, _ := os.Stat(path)
		if b, _ := os.Stat(self); os.SameFile(a, b) {
			self = path
		}
	}
	return &Process{Executable: self, inherited: map[string]*os.File{}, kept: map[string]*os.File{}}
}

// Inherit returns the Process of a program that was started with Flag, and decodes what was passed
// to Start.
func Inherit(state any) (*Process, error) {
	open := func(fd int, name string) *os.File {
		unix.CloseOnExec(fd)
		return os.NewFile(uintptr(fd), name)
	}
	if _, err := unix.Getpeername(linkFD); err != nil {
		return nil, fmt.Errorf("%s is for internal use: run 'hanode reload PID'", Flag)
	}
	p := &Process{previous: open(linkFD, "link"), inherited: map[string]*os.File{}, kept: map[string]*os.File{}}
	m := message{State: state}
	if err := json.NewDecoder(p.previous).Decode(&m); err != nil {
		return nil, fmt.Errorf("read the state of the previous process: %w", err)
	}
	for i, name := range m.Files {
		p.inherited[name] = open(linkFD+1+i, name)
	}
	parent := p.Take(parentFile)
	p.Executable = m.Executable
	p.kept[parentFile] = parent
	go func() { // for the life of the process
		_, _ = io.Copy(io.Discard, parent)
		if orphaned := p.orphaned.Load(); orphaned != nil {
			(*orphaned)()
			return
		}
		_ = unix.Kill(os.Getpid(), unix.SIGKILL)
	}()
	return p, nil
}

// Outlive makes the exit of the first process call orphaned, and not kill this one.
func (p *Process) Outlive(orphaned func()) { p.orphaned.Store(&orphaned) }

// Provide gives the first process a file as if it had inherited it.
func (p *Process) Provide(name string, file *os.File) { p.inherited[name] = file }

// IsFirst reports whether no other process came before this one.
func (p *Process) IsFirst() bool { return p.previous == nil }

// Take returns an inherited file, or nil.
func (p *Process) Take(name string) *os.File {
	defer delete(p.inherited, name)
	return p.inherited[name]
}

// Keep duplicates a file or listener for the next process. Unlike File methods, it leaves it
// non-blocking.
func (p *Process) Keep(name string, file syscall.Conn) error {
	raw, err := file.SyscallConn()
	if err != nil {
		return err
	}
	var fd int
	closed := raw.Control(func(old uintptr) { fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0) })
	if closed != nil || err != nil {
		return fmt.Errorf("duplicate %s: %w", name, errors.Join(closed, err))
	}
	p.kept[name] = os.NewFile(uintptr(fd), name)
	return nil
}

// Listen returns the inherited listener of that name, or a new one. Its socket stays open until
// Close.
func (p *Process) Listen(name, network, address string) (l net.Listener, err error) {
	if file := p.Take(name); file != nil {
		p.kept[name] = file
		return net.FileListener(file)
	}
	var config net.ListenConfig
	config.SetMultipathTCP(false) // such sockets lack IP_MINTTL, which a stopping gate needs
	if l, err = config.Listen(context.Background(), network, address); err != nil {
		return nil, err
	}
	if err := p.Keep(name, l.(syscall.Conn)); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// Close closes what was kept for the next process.
func (p *Process) Close() {
	for name, file := range p.kept {
		if name != parentFile {
			_ = file.Close()
			delete(p.kept, name)
		}
	}
}

// TakeOver makes this process the current one, and closes the inherited files that it does not use.
func (p *Process) TakeOver() {
	for name := range p.inherited {
		_ = p.Take(name).Close()
	}
	if !p.IsFirst() {
		// Without a parent, this process dies.
		_, _ = p.kept[parentFile].Write(binary.LittleEndian.AppendUint32(nil, uint32(os.Getpid())))
		p.Report("")
	}
}

// Report ends the previous process's Start, with an error unless failure is empty. Only the first
// call counts.
func (p *Process) Report(failure string) { p.report(failure, "") }

// Reply is a successful Report, with a text for Start to return.
func (p *Process) Reply(reply string) { p.report("", reply) }

// report sends two JSON values.
func (p *Process) report(failure, reply string) {
	if !p.IsFirst() {
		encoder := json.NewEncoder(p.previous)
		_ = encoder.Encode(failure)
		_ = encoder.Encode(reply)
		_ = p.previous.Close()
	}
}

// Current returns the PID of the last process that took over. Only the first process may call it,
// after Start.
func (p *Process) Current() int {
	for pid := make([]byte, 4); ; p.current = int(binary.LittleEndian.Uint32(pid)) {
		if n, _ := unix.Read(int(p.children.Fd()), pid); n != len(pid) {
			return p.current
		}
	}
}

// Start runs path with this program's arguments and the kept files, and waits for its Report.
// After an error the new process is gone. Unless reply is nil, it also waits for the process's Reply.
func (p *Process) Start(
	ctx context.Context,
	path string,
	env []string,
	state any,
	reply *string,
) (next *os.Process, err error) {
	// In our process group, it would get a Ctrl-C twice.
	args := os.Args
	sys := &syscall.SysProcAttr{Setpgid: true, Cloneflags: unix.CLONE_PARENT}
	if p.IsFirst() {
		args = slices.Insert(slices.Clone(args), 1, Flag)
		sys.Cloneflags = 0
	}
	if p.kept[parentFile] == nil {
		p.children, p.kept[parentFile], err = socketPair()
		if err != nil {
			return nil, err
		}
	}
	link, theirs, err := socketPair()
	if err != nil {
		return nil, err
	}
	defer func() { _ = link.Close() }()
	m := message{Executable: p.Executable, Files: slices.Collect(maps.Keys(p.kept)), State: state}
	files := []*os.File{os.Stdin, os.Stdout, os.Stderr, theirs}
	for _, name := range m.Files {
		files = append(files, p.kept[name])
	}
	next, err = os.StartProcess(path, args, &os.ProcAttr{Env: env, Files: files, Sys: sys})
	_ = theirs.Close()
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { _ = link.Close() })()
	var failure string
	decoder := json.NewDecoder(link)
	err = errors.Join(json.NewEncoder(link).Encode(m), decoder.Decode(&failure))
	if err == nil && failure == "" && reply != nil {
		err = decoder.Decode(reply)
	}
	switch {
	case err == nil && failure == "":
		return next, nil
	case err == nil:
		err = errors.New(failure)
	case ctx.Err() != nil:
		err = fmt.Errorf("wait for %s: %w", path, context.Cause(ctx))
	default:
		err = fmt.Errorf("%s has crashed, or is too old for a rollback: see the log", path)
	}
	Kill(next)
	return nil, err
}

// Kill ends a process that has not taken over, and waits briefly until it has released its locks.
func Kill(next *os.Process) {
	_ = next.Kill()
	go func() { _, _ = next.Wait() }() // fails at once unless this is the first process
	retry.PollFor(context.Background(), ioTimeout, time.Millisecond, func() bool {
		return next.Signal(syscall.Signal(0)) != nil
	})
}

func socketPair() (a, b *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("create a socket pair: %w", err)
	}
	return os.NewFile(uintptr(fds[0]), "link"), os.NewFile(uintptr(fds[1]), "link"), nil
}
