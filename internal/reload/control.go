// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/security/confine"
)

const (
	maxRequestBytes = 4 << 20
	ioTimeout       = 5 * time.Second
)

// address is the abstract socket of the program whose first process is pid. Containers may share
// the network namespace, and with it these names.
func address(pid int) string {
	namespace, _ := os.Readlink("/proc/self/ns/pid")
	return fmt.Sprintf("@hanode/%s/%d", namespace, pid)
}

// PID is that of the first process.
func (p *Process) PID() int {
	if p.IsFirst() {
		return os.Getpid()
	}
	return os.Getppid()
}

// ListenControl opens the socket that Call connects to.
func (p *Process) ListenControl() (net.Listener, error) {
	return p.Listen("control", "unix", address(p.PID()))
}

// Serve passes the requests of root and of this process's user to handle, until l is closed. It
// refuses a confined model server, which could otherwise reload the node with variables of its choice.
// Each needs one call of respond, which may come later.
func Serve[Request, Response any](l net.Listener, handle func(req Request, respond func(Response))) {
	for {
		conn, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			_ = retry.Sleep(context.Background(), time.Second) // out of file descriptors
			continue
		}
		var req Request
		_ = conn.SetReadDeadline(time.Now().Add(ioTimeout))
		if !isOperator(conn) || json.NewDecoder(io.LimitReader(conn, maxRequestBytes)).Decode(&req) != nil {
			_ = conn.Close()
			continue
		}
		handle(req, func(res Response) {
			_ = conn.SetWriteDeadline(time.Now().Add(ioTimeout))
			_ = json.NewEncoder(conn).Encode(res) // the caller may have left
			_ = conn.Close()
		})
	}
}

// Call sends a request to the current process of the program whose first process is pid.
func Call(ctx context.Context, pid int, request, response any) error {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", address(pid))
	if err != nil {
		return fmt.Errorf(
			"process %d is not a running 'hanode run' or 'hanode gate'; "+
				"a node that has reloaded keeps the PID with which it was started",
			pid,
		)
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if c := credentials(conn); c == nil || int(c.Pid) != pid {
		return fmt.Errorf("the socket %s does not belong to process %d", address(pid), pid)
	}
	err = errors.Join(json.NewEncoder(conn).Encode(request), json.NewDecoder(conn).Decode(response))
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("no response from process %d: %w", pid, ctx.Err())
	}
	if err != nil {
		return fmt.Errorf("process %d closed the connection: it has stopped, or belongs to another user", pid)
	}
	return nil
}

// isOperator reports whether the other end of a connection may control this process.
func isOperator(conn net.Conn) bool {
	peer := credentials(conn)
	raw, err := conn.(*net.UnixConn).SyscallConn()
	if err != nil || peer == nil || peer.Uid != 0 && int(peer.Uid) != os.Geteuid() {
		return false
	}
	confined := true
	_ = raw.Control(func(fd uintptr) { confined = confine.MayBeConfined(int(fd), int(peer.Pid)) })
	return !confined
}

// credentials identifies the other end of a connection, or is nil.
func credentials(conn net.Conn) (peer *unix.Ucred) {
	if raw, err := conn.(*net.UnixConn).SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			if c, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
				peer = c
			}
		})
	}
	return peer
}
