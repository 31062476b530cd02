// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// maxOutput is how much of a command's output is kept.
const maxOutput = 64 << 10

var errCannotRun = errors.New("cannot run")

// runBounded runs a command that inherits the files, and returns the end of its output. It returns
// ctx's error as soon as that ends, even if the command is stuck in a driver and cannot be killed.
func runBounded(ctx context.Context, command []string, files ...*os.File) (string, error) {
	output := &outputEnd{}
	cmd := exec.Command(command[0], command[1:]...) //nolint:gosec // it is ours, or the operator's
	cmd.Stdout = output
	cmd.Stderr = output
	cmd.ExtraFiles = files
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.WaitDelay = time.Second // for a daemon that it has started, and that keeps the output open
	if err := cmd.Start(); err != nil {
		return "", fmt.Errorf("%w: %w", errCannotRun, err)
	}
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }() // it ends with the command

	select {
	case err := <-exited:
		if errors.Is(err, exec.ErrWaitDelay) {
			err = nil
		}
		return string(output.text), err
	case <-ctx.Done():
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		return "", ctx.Err()
	}
}

// outputEnd keeps the end of the output.
type outputEnd struct{ text []byte }

func (o *outputEnd) Write(p []byte) (int, error) {
	o.text = append(o.text, p...)
	o.text = o.text[max(len(o.text)-maxOutput, 0):]
	return len(p), nil
}
