// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
)

// GPUs returns the names of a spare's GPUs and the identifiers of their locks. Both are empty for
// another server.
func (a *attached) GPUs() (names string, locks []string) {
	if a.child.gpus == nil {
		return "", nil
	}
	return strings.Join(a.child.gpus.names, ","), a.child.gpus.ids
}

// Occupancy reports whether a spare has its GPUs, and whether its process runs or is being started.
func (a *attached) Occupancy() (holds, runs bool) {
	s, _ := a.child.State()
	return a.child.gpus.isHeld(), !s.Suspended
}

// Acquire waits until a spare has its GPUs, and nothing of a server that crashed there is left.
func (a *attached) Acquire(ctx context.Context) error {
	c := a.child
	crashed, err := c.gpus.lock()
	for ; err != nil; crashed, err = c.gpus.lock() {
		if retry.Sleep(ctx, 50*time.Millisecond) != nil {
			return err
		}
	}
	for _, mark := range crashed {
		// Its own are left to Run, which may be about to start the server.
		if mark == c.cfg.Mark {
			continue
		}
		if !c.clearMarked(ctx, mark) {
			c.gpus.unlock()
			return fmt.Errorf("processes of %q are still on the GPU", mark)
		}
		c.removeSharedMemory(mark)
		c.awaitFreeMemory(ctx)
	}
	return c.gpus.sign(c.cfg.Mark)
}

// Vacate frees a spare's GPUs. The server goes to sleep if it may and can, and is stopped otherwise.
func (a *attached) Vacate(ctx context.Context, maySleep bool) (err error) {
	c := a.child
	sleeper, ok := a.Instance.(adapter.Suspender)
	ok = ok && maySleep && !c.cfg.Cold
	if ok {
		err = sleeper.Suspend(ctx)
		if ctx.Err() != nil {
			return errors.Join(err, ctx.Err())
		}
		if err != nil {
			c.log.Warn("stopping the spare's model server, because it does not go to sleep", "error", err)
		}
	}
	if !ok || err != nil {
		err = c.suspend(ctx)
	}
	if err == nil {
		c.gpus.unlock()
	}
	return err
}
