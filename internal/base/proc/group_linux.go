// SPDX-License-Identifier: Apache-2.0

package proc

import (
	"os/exec"
	"syscall"
)

// LeadGroup makes cmd the leader of a new process group, all of which is killed when its context ends.
func LeadGroup(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
}

// DieWithThread has the kernel kill cmd when the thread that starts it exits. Call Lead first.
func DieWithThread(cmd *exec.Cmd) { cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL }
