// SPDX-License-Identifier: Apache-2.0

package child

import (
	"cmp"
	"context"
	"fmt"
	"time"
)

// CheckFailure says why the server would not start again, or is empty.
func (a *attached) CheckFailure() string { return a.child.cfg.Check.Failure() }

// Works reports whether the server runs, has come up, and has not failed since.
func (c *Child) Works() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state.Phase == Running && c.upLife == c.state.Life && !c.failing.Load()
}

// CheckRestart returns an error if a restart would stop a working server that could not start again.
func (c *Child) CheckRestart(ctx context.Context) error {
	if !c.Works() {
		return nil
	}
	if failure := cmp.Or(c.cfg.Check.Now(ctx), c.workerCheckFailure()); failure != "" {
		return fmt.Errorf("the model server keeps running, because it would not start again: %s", failure)
	}
	return nil
}

// TimeCanary returns how long the fastest of a few canaries takes, or 0 if none passes.
func (c *Child) TimeCanary(ctx context.Context) (fastest time.Duration) {
	const canaries = 3
	a := c.attached.Load()
	if a == nil || !c.Works() {
		return 0
	}
	if s, _ := c.State(); s.Suspended || c.gpus != nil {
		return 0 // a spare runs only now and then
	}
	send := a.Canary
	if preset, ok := a.Instance.(interface{ SendCanary(context.Context) error }); ok {
		send = preset.SendCanary
	}
	for range canaries {
		began := time.Now()
		err := send(ctx)
		if took := time.Since(began); err == nil && (fastest == 0 || took < fastest) {
			fastest = took
		}
	}
	return fastest
}

// Check returns Config.Check.
func (c *Child) Check() *StartCheck { return c.cfg.Check }
