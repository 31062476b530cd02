// SPDX-License-Identifier: Apache-2.0

//go:build linux

package adapter

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"runtime"

	"github.com/hastate/hastate/internal/base/proc"
)

// runInGroup runs a command that leads a process group of its own. It ends, with all that
// it has started, when this process does. It is killed when ctx ends.
func runInGroup(ctx context.Context, cmd *exec.Cmd) error {
	// Until the kernel has its order the death signal must do. It is that of the
	// thread, which must not end before the hook.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	proc.DieWithThread(cmd)
	l, err := proc.NewKillPipe()
	if err != nil {
		return err
	}
	defer l.Release()
	cmd.ExtraFiles = make([]*os.File, proc.KillPipeFD-2)
	cmd.ExtraFiles[proc.KillPipeFD-3] = l.Far()
	if err := start(cmd); err != nil {
		return err
	}
	if err := l.Hold(cmd.Process.Pid); err != nil {
		_ = cmd.Cancel()
		ended := cmd.Wait()
		_, _ = fmt.Fprintf(cmd.Stderr, "could not tie the hook's lifetime to this process: %v", err)
		return ended
	}
	return proc.WaitForGroup(ctx, cmd)
}
