// SPDX-License-Identifier: Apache-2.0

package watcher

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/engine/weights"
)

// tick is the unit of a process's start time.
const tick = 10 * time.Millisecond

// processOf returns the ID and the start of a process, or zero if it is gone.
func processOf(pid int) process {
	proc, err := procfs.NewProc(pid)
	if err != nil {
		return process{}
	}
	stat, err := proc.Stat()
	if err != nil || stat.State == "Z" {
		return process{}
	}
	now := time.Now() // before the uptime, so that a delay between the two cannot make a newer file seem old
	var uptime unix.Timespec
	if unix.ClockGettime(unix.CLOCK_BOOTTIME, &uptime) != nil {
		return process{}
	}
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // a sandbox may hide it

	// The start is rounded up, so that a file from just before it does not seem newer.
	age := time.Duration(uptime.Nano()) - time.Duration(stat.Starttime+1)*tick //nolint:gosec // it is an uptime
	return process{
		id:      processID{Boot: strings.TrimSpace(string(boot)), PID: pid, Ticks: stat.Starttime},
		started: now.Add(-age),
	}
}

func (id processID) isRunning() bool { return processOf(id.PID).id == id }

// listenerAt returns the process that listens at an address. Of several, it is the oldest, which has
// started the others.
func listenerAt(address string) (server process) {
	sockets := listeningSockets(address)
	if len(sockets) == 0 {
		return process{}
	}
	all, _ := procfs.AllProcs()
	for _, proc := range all {
		open, _ := proc.FileDescriptorTargets() // those of other users are hidden
		if !slices.ContainsFunc(open, func(target string) bool { return slices.Contains(sockets, target) }) {
			continue
		}
		found := processOf(proc.PID)
		if found.id.PID != 0 && (server.id.PID == 0 || found.id.Ticks < server.id.Ticks) {
			server = found
			server.Server = viewOf(proc)
		}
	}
	return server
}

// listeningSockets returns the sockets that accept connections to an address, as /proc/PID/fd names them.
func listeningSockets(address string) (sockets []string) {
	host, port, _ := net.SplitHostPort(address)
	ips := []net.IP{net.ParseIP(host)}
	if host == "localhost" {
		ips = []net.IP{net.IPv4(127, 0, 0, 1), net.IPv6loopback}
	}
	fs, err := procfs.NewFS("/proc/self")
	if err != nil || ips[0] == nil {
		return nil
	}
	v4, _ := fs.NetTCP()  //nolint:staticcheck // it is read once for each start
	v6, _ := fs.NetTCP6() //nolint:staticcheck // as above; the host may have no IPv6
	for _, row := range slices.Concat(v4, v6) {
		const listening = 0x0A
		hasAddress := slices.ContainsFunc(ips, row.LocalAddr.Equal) ||
			row.LocalAddr.IsUnspecified() && ips[0].IsLoopback()
		if row.St == listening && hasAddress && strconv.FormatUint(row.LocalPort, 10) == port {
			sockets = append(sockets, fmt.Sprintf("socket:[%d]", row.Inode))
		}
	}
	return sockets
}

// viewOf returns a process's command, variables and file system, which may be those of a container.
func viewOf(proc procfs.Proc) weights.Server {
	command, _ := proc.CmdLine()
	environ, _ := proc.Environ()
	dir, _ := proc.Cwd()
	hostPath := func(path string) string {
		if !filepath.IsAbs(path) {
			path = filepath.Join(dir, path)
		}
		return fmt.Sprintf("/proc/%d/root%s", proc.PID, path)
	}
	return weights.Server{Command: command, Environ: environ, HostPath: hostPath}
}

// changeTime returns the time of the last status change of a file or of the link to it, or zero.
func changeTime(path string) time.Time {
	var file, link unix.Stat_t
	if unix.Stat(path, &file) != nil || unix.Lstat(path, &link) != nil {
		return time.Time{}
	}
	return time.Unix(0, max(file.Ctim.Nano(), link.Ctim.Nano()))
}

// changedSince reports whether a path may lead to other content than it did at a time. It goes by the
// times of the last status change, which a copy cannot preserve.
func changedSince(path string, since time.Time) bool {
	changed := func(stat unix.Stat_t) bool { return time.Unix(stat.Ctim.Unix()).After(since) }
	var stat unix.Stat_t
	if unix.Stat(path, &stat) != nil || changed(stat) {
		return true
	}

	// A link on the way may have been replaced, or a directory moved into place. A new file in a
	// directory changes both of its times, and a move only one.
	for ; filepath.Dir(path) != path && !isProcessRoot(path); path = filepath.Dir(path) {
		if unix.Lstat(path, &stat) != nil {
			return true
		}
		hasNewEntry := stat.Mode&unix.S_IFMT == unix.S_IFDIR && stat.Ctim == stat.Mtim
		if changed(stat) && !hasNewEntry {
			return true
		}
	}
	return false
}

func isProcessRoot(path string) bool {
	matches, _ := filepath.Match("/proc/*/root", path)
	return matches
}
