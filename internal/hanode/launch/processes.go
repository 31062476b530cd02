// SPDX-License-Identifier: Apache-2.0

package launch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/base/retry"
)

// AllLines makes Logs return all the output that is kept.
const AllLines = math.MaxInt

const defaultPollInterval = 10 * time.Millisecond

// Processes are programs that end together. The zero value is ready for concurrent use, and its
// owner must call Kill.
type Processes struct {
	// PollInterval is the pause between two checks of Await. Zero means 10 ms.
	PollInterval time.Duration

	exitsExpected atomic.Bool
	mu            sync.Mutex // guards all
	all           []*proc.Process
}

// Start starts a process. It takes the place of one with the same name that has exited, so a
// restart is a Start with the old Spec.
func (ps *Processes) Start(spec proc.Spec) (*proc.Process, error) {
	p, err := proc.Start(spec)
	if err != nil {
		return nil, err
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.all = slices.DeleteFunc(ps.all, func(old *proc.Process) bool {
		return old.Spec.Name == spec.Name && !old.Running()
	})
	ps.all = append(ps.all, p)
	return p, nil
}

// All returns the processes in the order of their starts, running or not.
func (ps *Processes) All() []*proc.Process {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return slices.Clone(ps.all)
}

// Kill kills all processes, and waits until they are gone.
func (ps *Processes) Kill() error {
	var errs []error
	for _, p := range ps.All() {
		errs = append(errs, p.Kill())
	}
	return errors.Join(errs...)
}

// Logs returns the last lines of each process's output, under its name.
func (ps *Processes) Logs(lines int) string {
	var logs strings.Builder
	for _, p := range ps.All() {
		kept := strings.Split(strings.TrimRight(p.Tail(), "\n"), "\n")
		fmt.Fprintf(&logs, "\n--- %s ---\n%s", p.Spec.Name, strings.Join(kept[max(0, len(kept)-lines):], "\n"))
	}
	return logs.String()
}

// ExpectExits tells CheckRunning and Await that processes are ended on purpose from now on.
func (ps *Processes) ExpectExits() { ps.exitsExpected.Store(true) }

// CheckRunning returns an error if a process has exited unexpectedly.
func (ps *Processes) CheckRunning() error {
	for _, p := range ps.All() {
		if !p.Running() && !ps.exitsExpected.Load() {
			return fmt.Errorf("%s exited unexpectedly with code %d", p.Spec.Name, p.ExitCode())
		}
	}
	return nil
}

// Await calls check until it returns nil. It gives up when ctx ends or CheckRunning fails.
func (ps *Processes) Await(ctx context.Context, what string, check func() error) error {
	for {
		last := check()
		if last == nil {
			return nil
		}
		if err := ps.CheckRunning(); err != nil {
			return err
		}
		if retry.Sleep(ctx, cmp.Or(ps.PollInterval, defaultPollInterval)) != nil {
			return fmt.Errorf("wait for %s: %w (last: %w)", what, context.Cause(ctx), last)
		}
	}
}
