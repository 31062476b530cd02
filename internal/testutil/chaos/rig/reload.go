// SPDX-License-Identifier: Apache-2.0

package rig

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/reload"
)

// Reload runs "hanode reload" for the host's node, which returns when the node is ready again.
func (h *Host) Reload(ctx context.Context) error {
	node, name := h.Node(), "reload-"+h.NodeID()
	p, err := h.start(proc.Spec{Name: name, Path: node.Spec.Path, Args: []string{"reload", strconv.Itoa(node.Pid())}},
		fmt.Sprintf("%s.%d.log", name, h.count(name)))
	if err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		return errors.Join(fmt.Errorf("the reload of %s did not finish: %w", h.NodeID(), ctx.Err()), p.Kill())
	case <-p.Exited():
	}
	if p.Err() != nil {
		return fmt.Errorf("reload %s: %s", h.NodeID(), p.Tail())
	}
	return h.resendControl(ctx)
}

// reloaded returns the processes that have taken over from a node's first process, their parent.
func reloaded(p *proc.Process) (pids []int) {
	if !p.Running() {
		return nil
	}
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", p.Pid())) // the pattern is valid
	for _, list := range lists {
		children, _ := os.ReadFile(list) // the thread may have exited
		for child := range strings.FieldsSeq(string(children)) {
			args, _ := os.ReadFile(filepath.Join("/proc", child, "cmdline")) //nolint:gosec // a PID from the kernel
			pid, err := strconv.Atoi(child)
			if err == nil && strings.Contains(string(args), "\x00"+reload.Flag+"\x00") {
				pids = append(pids, pid)
			}
		}
	}
	return pids
}

// Signal signals a process, and those that it has reloaded into.
func Signal(p *proc.Process, sig syscall.Signal) error {
	for _, pid := range reloaded(p) {
		_ = syscall.Kill(pid, sig) // it may have exited
	}
	return p.Signal(sig)
}
