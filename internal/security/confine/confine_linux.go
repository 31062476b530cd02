// SPDX-License-Identifier: Apache-2.0

package confine

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	// helperName is the first argument of the process that becomes a confined one.
	helperName = "hanode: confines"
	// reportFD is the helper's pipe for its report. It closes when the program starts.
	reportFD = 3
)

// order is the helper's second argument. The program's own arguments follow.
type order struct {
	Policy Policy
	Path   string
	// HasMounts is set if the helper has a mount namespace of its own.
	HasMounts bool
}

// report is what the helper writes, once for each event.
type report struct {
	Gaps    []string `json:",omitempty"`
	Failure string   `json:",omitempty"`
	// CannotMount is set if the failure is that of the mount namespace.
	CannotMount bool `json:",omitempty"`
}

// HideProcess keeps the user's other processes from reading this one's environment, memory and open
// files in /proc. It also turns core dumps off, and makes the files in /proc/self read-only.
func HideProcess() {
	_ = unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0) // it fails only for another value
}

// InSandbox reports whether this process can gain neither privileges nor a user namespace, as in the
// packaged units. Confinement forbids both, so it breaks no program that works there.
func InSandbox() bool {
	noNewPrivileges, _ := unix.PrctlRetInt(unix.PR_GET_NO_NEW_PRIVS, 0, 0, 0, 0) // it cannot fail
	// A process with several threads never gets a namespace. The error is EINVAL, unless a filter
	// forbids the call.
	return noNewPrivileges == 1 && errors.Is(unix.Unshare(unix.CLONE_NEWUSER), unix.EPERM)
}

// ForkExec is syscall.ForkExec for a confined process. The descriptor 3 in attr must be unused, and
// this program must call Help. gaps say what the host cannot do, which never prevents the start.
func (p Policy) ForkExec(path string, argv []string, attr *syscall.ProcAttr) (pid int, gaps []string, err error) {
	inNamespace := *attr
	inNamespace.Sys = withMountNamespace(*attr.Sys)
	pid, result := startHelper(order{Policy: p, Path: path, HasMounts: true}, argv, inNamespace)
	if result.CannotMount {
		pid, result = startHelper(order{Policy: p, Path: path}, argv, *attr)
	}
	if result.Failure != "" {
		return 0, nil, errors.New(result.Failure)
	}
	return pid, result.Gaps, nil
}

// startHelper returns when the helper has become the program, or has failed and been reaped.
func startHelper(o order, argv []string, attr syscall.ProcAttr) (pid int, result report) {
	reports, theirs, err := os.Pipe()
	if err != nil {
		return 0, report{Failure: err.Error()}
	}
	defer func() { _ = reports.Close() }()

	attr.Files = slices.Clone(attr.Files)
	attr.Files[reportFD] = theirs.Fd()
	encoded, _ := json.Marshal(o) //nolint:errchkjson // it has only strings
	pid, err = syscall.ForkExec("/proc/self/exe", append([]string{helperName, string(encoded)}, argv...), &attr)
	_ = theirs.Close()
	if err != nil {
		return 0, report{Failure: err.Error(), CannotMount: o.HasMounts}
	}

	decoder := json.NewDecoder(reports)
	for err == nil {
		err = decoder.Decode(&result)
	}
	if result.Failure != "" {
		_, _ = syscall.Wait4(pid, nil, 0, nil) // it exits after that report
	}
	return pid, result
}

// Help makes this process the helper of ForkExec if its arguments say so. It then returns only after
// a failure, and the program must exit.
func Help(args []string) (failed bool) {
	var o order
	if len(args) < 3 || args[0] != helperName || json.Unmarshal([]byte(args[1]), &o) != nil {
		return false
	}
	unix.CloseOnExec(reportFD)
	reports := json.NewEncoder(os.NewFile(reportFD, "reports"))
	tell := func(r report) { _ = reports.Encode(r) } //nolint:errchkjson // without a parent, nobody asks

	runtime.LockOSThread()
	// Only the first thread has it, and the program inherits from this one.
	_ = unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0)
	policy := o.Policy
	if o.HasMounts {
		if err := policy.resolved().cover(); err != nil {
			tell(report{Failure: err.Error(), CannotMount: true})
			return true
		}
		policy = Policy{}
	}
	tell(report{Gaps: policy.restrictThread(o.HasMounts)})
	err := syscall.Exec(o.Path, args[2:], os.Environ()) //nolint:gosec // it is the operator's command
	tell(report{Failure: err.Error()})
	return true
}

// Exec replaces this process with a confined program, and writes the gaps to warnings. It uses no
// mount namespace.
func (p Policy) Exec(path string, argv []string, warnings io.Writer) error {
	runtime.LockOSThread()
	for _, gap := range p.restrictThread(false) {
		fmt.Fprintln(warnings, "hanode: warning:", gap)
	}
	return syscall.Exec(path, argv, os.Environ()) //nolint:gosec // it is the operator's command
}

// restrictThread confines the calling thread, which must be locked, as far as the kernel can.
// isCovered is set if mounts already hide the paths.
func (p Policy) restrictThread(isCovered bool) (gaps []string) {
	// Neither call can fail: they only give something up.
	_ = unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
	_ = unix.Setrlimit(markLimit, &unix.Rlimit{})
	if err := dropCapabilities(); err != nil {
		gaps = append(gaps, fmt.Sprintf("the model server keeps its node's capabilities: %v", err))
	}

	actual := p.resolved()
	frozen := actual.frozenDirs()
	version := landlockVersion()
	err := errNoLandlock
	if version >= landlockRefer {
		prepareFrozenDirs(frozen, p.Caches)
		err = actual.enterLandlock(version, frozen)
	}
	switch {
	case err != nil && isCovered:
		return append(gaps, fmt.Sprintf("the model server can signal its node: %v", err))
	case err != nil:
		return append(gaps, fmt.Sprintf("the model server can read its node's keys and data: %v", err))
	case version < landlockScopes:
		gaps = append(gaps, "the model server can signal its node: preventing that needs Linux 6.12 or later")
	}

	isReadOnly := func(dir string) bool { return unix.Access(dir, unix.W_OK) != nil }
	if lost := slices.DeleteFunc(frozen, isReadOnly); len(lost) > 0 {
		gaps = append(gaps, "the model server can create and remove files only in the subdirectories of "+
			strings.Join(lost, ", ")+", because this host allows it no mount namespace")
	}
	return gaps
}

// dropCapabilities gives up those that would remove a cover, or read another process's environment in
// spite of Landlock. With no_new_privs, not even root's next program gets them back.
func dropCapabilities() error {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var sets [2]unix.CapUserData
	if err := unix.Capget(&header, &sets[0]); err != nil {
		return err
	}
	for _, capability := range []int{unix.CAP_SYS_ADMIN, unix.CAP_PERFMON} {
		set := &sets[capability/32]
		bit := uint32(1) << (capability % 32)
		set.Effective &^= bit
		set.Permitted &^= bit
		set.Inheritable &^= bit
	}
	return unix.Capset(&header, &sets[0])
}
