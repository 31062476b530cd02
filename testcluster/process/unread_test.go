// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"errors"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"
)

// TestNobodyReadsTheLog: a node whose log goes to a pipe that is full, because the disk
// behind it hangs perhaps, begins a cluster, and ends when it is told to.
func TestNobodyReadsTheLog(t *testing.T) {
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = read.Close() }()
	if err := write.SetWriteDeadline(time.Now().Add(time.Second)); err != nil {
		t.Fatal(err)
	}
	for err == nil { // until it is full
		_, err = write.Write(make([]byte, 4096))
	}
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal(err)
	}
	at := addresses(t, 2)
	h := &host{id: "n1", web: at[1]}
	cmd := exec.Command(
		hanodePath,
		"run",
		"--node-id",
		h.id,
		"--data-dir",
		t.TempDir(),
		"--listen",
		at[0],
		"--http-listen",
		h.web,
		"--bootstrap-expect",
		"1",
		"--join",
		at[0],
		"--log-level",
		"debug",
	)
	cmd.Stderr = write
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := errors.Join(cmd.Start(), write.Close()); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	defer func() { _ = cmd.Process.Kill() }()
	eventually(t, "it is ready", func() error {
		p, err := h.probe(t.Context(), "/readyz")
		if err == nil && !p.OK {
			err = errors.New(p.Reason)
		}
		return err
	})
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	select {
	case err := <-ended:
		if err != nil {
			t.Fatal(err)
		}
	case <-time.After(patience):
		t.Fatal("it does not end")
	}
}
