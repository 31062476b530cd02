// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/priority"
	"github.com/hastate/hastate/internal/base/proc"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// This preset is for any server that a command can probe at. The target is the command with its
// arguments, divided at spaces; there is no shell.
//
// It is run as hooks are: in a process group of its own that is killed at the deadline, with
// HANODE_ACTION=monitor and {"action":"monitor"} on its standard input. Its exit code is that of a
// monitor in the Open Cluster Framework (OCF).
//
// Its traps:
//   - What it leaves in the background lives on, and there will be more of it with every probe.
//   - A command that takes longer than the time for one probe has not answered.
var _ = register(&Preset{
	Name: "exec", About: "any server that a command can check",
	Versions: "resource agent API 1.1", Source: "the Open Cluster Framework",
	Probe: "exit code 0 or 8 of the command is ready, 7 is not running, 9 and others are failed",
	Traps: []string{
		"Background processes that the command starts keep running.",
		"A command that exceeds the health check timeout counts as no response.",
	},
	open: func(cfg Config) (Server, error) {
		s := &monitor{lacks: "a server checked by a command", argv: strings.Fields(cfg.Target), timeout: cfg.Timeout}
		if len(s.argv) == 0 {
			return nil, fmt.Errorf("%w: the target is empty: specify a command that checks the server",
				hastate.ErrInvalid)
		}
		return s, nil
	},
})

// The exit codes of the framework.
const (
	ocfOK            = 0
	ocfNotRunning    = 7
	ocfRunningMaster = 8
	ocfFailedMaster  = 9
)

const (
	// maxOutput is how much of a command's output is kept, from its beginning.
	maxOutput = 1 << 10
	// outputAfter is how long the output of a command that has ended is waited for: a
	// process that it has started may hold it for ever.
	outputAfter = 100 * time.Millisecond
)

type monitor struct {
	lacks
	argv    []string
	timeout time.Duration
	// hung is a command that has not ended when it was killed; nil: none has.
	hung atomic.Pointer[proc.HungError]
}

func (s *monitor) Close() error { return nil }

func (s *monitor) Probe(ctx context.Context) Probe {
	ctx, cancel := bound(ctx, s.timeout)
	defer cancel()
	code, output, err := s.run(ctx)
	if err != nil {
		return Probe{Reach: Silent, Reason: short(fmt.Sprintf("%s: %v", s.argv[0], err))}
	}
	reason := fmt.Sprintf("%s: exit code %d %s", s.argv[0], code, output)
	switch code {
	case ocfOK, ocfRunningMaster:
		return seen(pb.InstanceState_INSTANCE_STATE_READY, nil, "%s", reason)
	case ocfNotRunning:
		return Probe{Reach: Refused, Reason: short(reason)}
	case ocfFailedMaster:
		return seen(pb.InstanceState_INSTANCE_STATE_FAILED, nil, "%s: failed as the primary", reason)
	}
	return seen(pb.InstanceState_INSTANCE_STATE_FAILED, nil, "%s", reason)
}

// run runs the command to its end and returns its exit code and the beginning of its output. An
// error says that it could not be started, or had no end in time.
func (s *monitor) run(ctx context.Context) (code int, output string, err error) {
	if hung := s.hung.Load(); hung != nil { // there would be one more with every probe
		select {
		case <-hung.Ended:
			s.hung.Store(nil)
		default:
			return 0, "", hung
		}
	}
	// The order to end with this process is that of the thread, which must not end before the
	// command.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var head beginning
	cmd := exec.CommandContext(ctx, s.argv[0], s.argv[1:]...) //nolint:gosec // the operator configured it
	cmd.Env = append(os.Environ(), "HANODE_ACTION=monitor")
	cmd.Stdin = strings.NewReader(`{"action":"monitor"}` + "\n")
	cmd.Stdout = &head
	cmd.Stderr = &head
	proc.LeadGroup(cmd)
	proc.DieWithThread(cmd)
	cmd.WaitDelay = outputAfter
	if err := cmd.Start(); err != nil {
		return 0, "", fmt.Errorf("start the command: %w", err)
	}
	_ = priority.Normal(cmd.Process.Pid) // a command at a wrong priority is better than none
	err = proc.WaitForGroup(ctx, cmd)
	if hung, ok := errors.AsType[*proc.HungError](err); ok {
		s.hung.Store(hung)
		return 0, "", err
	}
	code = cmd.ProcessState.ExitCode()
	var exit *exec.ExitError
	switch {
	case ctx.Err() != nil && code != ocfOK:
		return 0, "", fmt.Errorf("timed out: %w", ctx.Err())
	case err == nil, errors.As(err, &exit) && code >= 0, errors.Is(err, exec.ErrWaitDelay):
		return code, string(head), nil
	}
	return 0, "", err
}

// beginning keeps the first bytes that are written to it.
type beginning []byte

func (b *beginning) Write(p []byte) (int, error) {
	*b = append(*b, p[:min(len(p), maxOutput-len(*b))]...)
	return len(p), nil
}
