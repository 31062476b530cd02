// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/prometheus/procfs"
)

// startAsPID1 starts hanode in a new PID namespace, as a container without an init process does.
func startAsPID1(t *testing.T, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(within(t), hanodePath, args...)
	cmd.Stderr = t.Output()
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWPID,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	}
	if err := cmd.Start(); errors.Is(err, os.ErrPermission) {
		t.Skipf("this host allows no user namespaces: %v", err)
	} else if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	return cmd
}

func TestPID1_ReapsOrphansAndStopsGracefully(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	hook := filepath.Join(dir, "hook")
	if err := os.WriteFile(hook, []byte("sleep 1000 >/dev/null 2>&1 &\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	pid1 := startAsPID1(
		t,
		"run",
		"--node-id",
		"n1",
		"--data-dir",
		filepath.Join(dir, "data"),
		"--bootstrap-expect",
		"1",
		"--listen",
		addresses(t, 1)[0],
		"--http-listen",
		"",
		"--instance-kind",
		"tcp",
		"--instance-target",
		server.Addr().String(),
		"--instance-address",
		server.Addr().String(),
		"--instance-promote",
		"sh,"+hook,
		"--instance-demote",
		"true",
	)
	var orphan int
	eventually(t, "PID 1 adopts what the hook started", func() error {
		all, err := procfs.AllProcs()
		for _, p := range all {
			if s, err := p.Stat(); err == nil && s.PPID == pid1.Process.Pid && s.Comm == "sleep" {
				orphan = s.PID
				return nil
			}
		}
		return errors.Join(err, errors.New("no orphan yet"))
	})
	if err := syscall.Kill(orphan, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the orphan is reaped", func() error {
		if _, err := procfs.NewProc(orphan); err == nil {
			return fmt.Errorf("process %d still exists", orphan)
		}
		return nil
	})
	if err := errors.Join(pid1.Process.Signal(syscall.SIGTERM), pid1.Wait()); err != nil {
		t.Errorf("after SIGTERM: %v", err)
	}
}

func TestPID1_KeepsTheExitCode(t *testing.T) {
	t.Parallel()
	pid1 := startAsPID1(t, "run", "--no-such-flag")
	if err := pid1.Wait(); pid1.ProcessState.ExitCode() != 2 {
		t.Errorf("a usage error exited with %v", err)
	}
}
