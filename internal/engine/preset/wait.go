// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"fmt"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
)

const (
	// pollEvery is how often a server is asked whether it has done what it was told.
	pollEvery = 50 * time.Millisecond
	// quietProbes is how many probes in a row must find no work: a request that was just being
	// read is on no counter yet.
	quietProbes = 2
	// stepPatience is for an engine's own word on its work, which comes between two steps: the
	// counters are known without it, and a hang is found out later if each reading waits for it.
	stepPatience = 200 * time.Millisecond
)

// until repeats a check until it is true, fails, or ctx ends. what is what is waited for.
func until(ctx context.Context, what string, check func(context.Context) (bool, error)) error {
	for {
		done, err := check(ctx)
		if done || err != nil && ctx.Err() == nil {
			return err
		}
		if retry.Sleep(ctx, pollEvery) != nil {
			return &hastate.OutcomeUnknownError{Reason: fmt.Sprintf("timed out waiting for %s", what)}
		}
	}
}

// silence has a server end its work, again and again, until it has twice in a row none.
func silence(ctx context.Context, end func(context.Context) error, work func(context.Context) (Progress, error)) error {
	quiet := 0
	return until(ctx, "the server to become idle", func(ctx context.Context) (bool, error) {
		if err := end(ctx); err != nil {
			return false, err
		}
		p, err := work(ctx)
		if err != nil {
			return false, err
		}
		quiet++
		if p.Running+p.Queued > 0 {
			quiet = 0
		}
		return quiet == quietProbes, nil
	})
}

// idle is Silence for servers whose work cannot be ended but seen: one that has none is silent. A
// standby need not be restarted for that.
func (l lacks) idle(ctx context.Context, work func(context.Context) (Progress, error)) error {
	return silence(ctx, func(context.Context) error { return nil }, func(ctx context.Context) (Progress, error) {
		p, err := work(ctx)
		if err == nil && p.Running+p.Queued > 0 {
			err = fmt.Errorf("%w (%d requests running, %d queued)", l.Silence(ctx), p.Running, p.Queued)
		}
		return p, err
	})
}
