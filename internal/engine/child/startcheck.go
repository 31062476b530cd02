// SPDX-License-Identifier: Apache-2.0

package child

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
)

// This file runs the command that tells whether a model server could start again, such as
// nvidia-smi after a driver upgrade. It only reports, and never touches the server.

const (
	// StartCheckTimeout is how long a check may take.
	StartCheckTimeout = 30 * time.Second
	// interval is the time between two checks, and failingInterval that after a failure.
	interval, failingInterval = 5 * time.Minute, 30 * time.Second
	// maxQuote is how much of the output is shown.
	maxQuote = 200
	// gpuSeenFile is in the directory of a server whose host has shown that it has a GPU.
	gpuSeenFile = "gpu-seen"
)

// firstProgram matches a script's first word after its plain assignments.
var firstProgram = regexp.MustCompile(`^\s*(?:\w+=[\w./:,-]*\s+)*(?:exec\s+)?([\w./+-]+)(?:[\s;|&<>]|$)`)

// StartCheck is the check of one server. A nil one always passes.
type StartCheck struct {
	command []string
	// wrapper goes before the command.
	wrapper []string
	// mayLackGPU is set if nothing says that the host has a GPU.
	mayLackGPU bool
	// lockDir is locked by the command's processes. So no second one starts beside one that cannot
	// be killed, even after a restart of the node.
	lockDir string
	timeout time.Duration
	log     *slog.Logger

	// turn has a token while this process runs the check.
	turn chan struct{}
	// due wakes Run.
	due     chan struct{}
	failure atomic.Pointer[string]
}

// NewStartCheck returns nil for an empty command. lockDir is a directory of this server alone.
func NewStartCheck(command []string, lockDir string, log *slog.Logger) *StartCheck {
	if len(command) == 0 {
		return nil
	}
	return &StartCheck{
		command: command, lockDir: lockDir, timeout: StartCheckTimeout, log: log,
		turn: make(chan struct{}, 1), due: make(chan struct{}, 1),
	}
}

// NewGPUCheck is NewStartCheck for nvidia-smi on a host that may have that program, but no GPU. Until
// it has passed there once, only a broken GPU or driver counts as a failure.
func NewGPUCheck(command []string, lockDir string, log *slog.Logger) *StartCheck {
	c := NewStartCheck(command, lockDir, log)
	c.mayLackGPU = true
	return c
}

// Failure says how the last check failed, or is empty.
func (c *StartCheck) Failure() string {
	if c == nil {
		return ""
	}
	return *cmp.Or(c.failure.Load(), new(string))
}

// Soon makes Run check without waiting for its interval.
func (c *StartCheck) Soon() {
	if c != nil {
		retry.Wake(c.due)
	}
}

// Run checks regularly until ctx ends.
func (c *StartCheck) Run(ctx context.Context) {
	for c != nil && ctx.Err() == nil {
		pause := interval
		if c.Now(ctx) != "" {
			pause = failingInterval
		}
		_ = retry.SleepOrWake(ctx, pause, c.due) // the loop sees the error
	}
}

// Now runs the check, or waits for the one in progress, and returns Failure.
func (c *StartCheck) Now(ctx context.Context) string {
	if c == nil {
		return ""
	}
	select {
	case c.turn <- struct{}{}:
		c.update(ctx)
		<-c.turn
	default:
		c.turn <- struct{}{} // the timeout limits this wait
		<-c.turn
	}
	return c.Failure()
}

func (c *StartCheck) update(ctx context.Context) {
	failure := ""
	err := c.execute(ctx)
	if c.mayLackGPU && !c.hasSeenGPU(err) {
		err = nil
	}
	if err != nil {
		failure = fmt.Sprintf("its check (%s) %v", c.name(), err)
	}
	if ctx.Err() != nil {
		return // it was interrupted, which says nothing about the server
	}
	switch before := c.Failure(); {
	case failure != "" && before == "":
		c.log.Warn("the model server would not start again", "cause", failure)
	case failure == "" && before != "":
		c.log.Info("the model server's check passes again")
	}
	c.failure.Store(&failure)
}

// hasSeenGPU reports whether this result or an earlier one shows that the host has a GPU.
func (c *StartCheck) hasSeenGPU(result error) bool {
	path := filepath.Join(c.lockDir, gpuSeenFile)
	if fsutil.IsFile(path) {
		return true
	}
	if result == nil {
		_ = os.WriteFile(path, nil, 0o600) // the next check tries again
	}
	return result == nil || errors.As(result, new(gpuFaultError))
}

// name returns the check's program, which for a shell's script is the first that it runs. It leaves
// out variables and arguments, which may be secret.
func (c *StartCheck) name() string {
	program := c.command[0]
	if len(c.command) > 2 && c.command[1] == "-c" && filepath.Base(program) == "sh" {
		if match := firstProgram.FindStringSubmatch(c.command[2]); match != nil {
			program = match[1]
		}
	}
	return filepath.Base(program)
}

// execute returns within the timeout, even if the command cannot be killed.
func (c *StartCheck) execute(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	lock, err := c.lock(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = lock.Close() }()

	output, err := runBounded(ctx, slices.Concat(c.wrapper, c.command), lock)
	switch {
	case errors.Is(err, errCannotRun):
		return err
	case err != nil && errors.Is(err, ctx.Err()):
		return fmt.Errorf("has not finished within %v", c.timeout)
	}
	// A daemon that the command has started has inherited the lock too.
	_ = syscall.Flock(int(lock.Fd()), syscall.LOCK_UN)
	if c.name() == NvidiaSMI {
		return judgeNvidiaSMI(output, err)
	}
	if err != nil {
		return failedCheck(err, output)
	}
	return nil
}

// failedCheck describes a command's exit, with the end of its output.
func failedCheck(exit error, output string) error {
	return errors.New(strings.TrimSuffix(fmt.Sprintf("fails with %v: %s", exit, quoteEnd(output)), ": "))
}

// quoteEnd returns the last words of a text, on one line.
func quoteEnd(text string) string {
	line := strings.Join(strings.Fields(text), " ")
	if len(line) > maxQuote {
		const ellipsis = "..."
		line = ellipsis + strings.ToValidUTF8(line[len(line)-maxQuote+len(ellipsis):], "")
	}
	return input.Clean(line, maxQuote)
}

// lock waits until no process of an earlier check is left.
func (c *StartCheck) lock(ctx context.Context) (*os.File, error) {
	dir, err := os.Open(c.lockDir)
	if err != nil {
		return nil, fmt.Errorf("cannot run: %w", err)
	}
	isFree := func() bool {
		// A file system without locks is no reason to fail.
		return !errors.Is(syscall.Flock(int(dir.Fd()), syscall.LOCK_EX|syscall.LOCK_NB), syscall.EWOULDBLOCK)
	}
	if retry.Poll(ctx, 100*time.Millisecond, isFree) != nil {
		_ = dir.Close()
		return nil, errors.New("hangs and cannot be killed, so the host may need a reboot")
	}
	return dir, nil
}
