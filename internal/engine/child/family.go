// SPDX-License-Identifier: Apache-2.0

package child

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// markVariable is in the environment of the server, and so of all that it starts.
const markVariable = "HASTATE_CHILD"

// family are the descendants of a process as of now, without itself. One whose parent ends at
// this moment may be missing: ask again.
func family(pid int) ([]procfs.ProcStat, error) {
	all, err := procfs.AllProcs()
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}
	children := map[int][]procfs.ProcStat{}
	for _, p := range all {
		if s, err := p.Stat(); err == nil { // else it has ended
			children[s.PPID] = append(children[s.PPID], s)
		}
	}
	var found []procfs.ProcStat
	for parents := []int{pid}; len(parents) > 0; parents = parents[1:] {
		for _, s := range children[parents[0]] {
			found = append(found, s)
			parents = append(parents, s.PID)
		}
		delete(children, parents[0]) // numbers may have been used again meanwhile: no circles
	}
	return found, nil
}

// isResourceTracker reports whether a process is the helper of Python's multiprocessing that
// removes the server's shared memory once the other processes have exited. It does no other work.
func isResourceTracker(s procfs.ProcStat) bool {
	p, err := procfs.NewProc(s.PID)
	if err != nil {
		return false
	}
	args, _ := p.CmdLine() // it has none if it is exiting
	return len(args) > 2 &&
		args[len(args)-2] == "-c" &&
		strings.HasPrefix(args[len(args)-1], "from multiprocessing.resource_tracker import main")
}

// isExiting reports whether a process has begun to exit, and has not been reaped.
func isExiting(pid int) bool {
	const exiting = 0x4 // PF_EXITING
	p, err := procfs.NewProc(pid)
	if err != nil {
		return false
	}
	s, err := p.Stat()
	return err == nil && s.Flags&exiting != 0
}

// marked are the living processes that have a mark in their environment.
func marked(mark string) ([]procfs.ProcStat, error) { return withVariable(markVariable, mark) }

// withVariable are the living processes in whose environment a variable has a value.
func withVariable(name, value string) ([]procfs.ProcStat, error) {
	all, err := procfs.AllProcs()
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}
	var found []procfs.ProcStat
	for _, p := range all {
		env, err := p.Environ()
		if err != nil || !slices.Contains(env, name+"="+value) {
			continue // it has ended, or is somebody else's
		}
		if s, err := p.Stat(); err == nil {
			found = append(found, s)
		}
	}
	return found, nil
}

// end kills a process if it still is the one that was seen.
func end(seen procfs.ProcStat) error {
	fd, err := unix.PidfdOpen(seen.PID, 0) // from here on the number is of no importance
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("open process %d: %w", seen.PID, err)
	}
	defer func() { _ = unix.Close(fd) }()
	p, err := procfs.NewProc(seen.PID)
	if err != nil {
		return nil // it has ended
	}
	if now, err := p.Stat(); err != nil || now.Starttime != seen.Starttime {
		return nil
	}
	if err := unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("kill process %d: %w", seen.PID, err)
	}
	return nil
}
