// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reloader

import (
	"cmp"
	"errors"
	"net"
	"os"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// An application gate keeps a copy of its listener in systemd's file descriptor store. During a
// restart, or after a crash, connections then wait in the kernel. See sd_notify(3).

const (
	// storedName is the listener's name in the store.
	storedName = "gate"
	// firstStoredFD is SD_LISTEN_FDS_START.
	firstStoredFD = 3
)

func underSystemd() bool { return os.Getenv("NOTIFY_SOCKET") != "" }

// notifySystemd sends a message, with any file descriptors. Without systemd, it does nothing.
func notifySystemd(message string, fds ...int) error {
	if !underSystemd() {
		return nil
	}
	socket, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}
	err = unix.Sendmsg(socket, []byte(message), rights, &unix.SockaddrUnix{Name: os.Getenv("NOTIFY_SOCKET")}, 0)
	return errors.Join(err, unix.Close(socket))
}

// storePort replaces the listener in the store.
func storePort(listener net.Listener) error {
	raw, err := listener.(syscall.Conn).SyscallConn()
	if err != nil {
		return err
	}
	forgetStoredPort()
	closed := raw.Control(func(fd uintptr) { err = notifySystemd("FDSTORE=1\nFDNAME="+storedName, int(fd)) })
	return cmp.Or(closed, err)
}

func forgetStoredPort() {
	_ = notifySystemd("FDSTOREREMOVE=1\nFDNAME=" + storedName) // a stop empties the store anyway
}

// takeStoredPort returns the listener that systemd has passed to this process, or nil. It drops one
// on another address.
func takeStoredPort(address string) *os.File {
	passed := os.Getenv("LISTEN_FDNAMES") == storedName && os.Getenv("LISTEN_PID") == strconv.Itoa(os.Getpid())
	if !passed {
		return nil
	}
	unix.CloseOnExec(firstStoredFD)
	file := os.NewFile(firstStoredFD, storedName)
	if listensOn(file, address) {
		return file
	}
	_ = file.Close()
	forgetStoredPort()
	return nil
}

func listensOn(file *os.File, address string) bool {
	listener, err := net.FileListener(file)
	if err != nil {
		return false
	}
	defer func() { _ = listener.Close() }()
	has, isTCP := listener.Addr().(*net.TCPAddr)
	wants, err := net.ResolveTCPAddr("tcp", address)
	if !isTCP || err != nil || has.Port != wants.Port {
		return false
	}
	wantsAll := wants.IP == nil || wants.IP.IsUnspecified()
	return has.IP.Equal(wants.IP) || wantsAll && has.IP.IsUnspecified()
}
