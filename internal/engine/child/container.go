// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/container"
)

// nodeLabel is on every container that a node starts. Later releases must find it.
func nodeLabel(mark string) string {
	sum := sha256.Sum256([]byte(mark))
	return fmt.Sprintf("hastate.node=%x", sum[:8])
}

// keepContainer is keep for a server in a container. The keeper's child is only the runtime's
// client, so the container is removed once that has exited or has been killed.
func (k *keeper) keepContainer(run *container.Run, mark string, keep func(argv []string) error) error {
	// With its own label, a slow keeper does not remove the container of the next node.
	own := []string{nodeLabel(mark), fmt.Sprintf("hastate.pid=%d", os.Getpid())}
	// The drop-ins in deploy/packages remove the container by this label if the whole unit is
	// killed.
	if err := keep(run.Command(append(own, "hastate.invocation="+os.Getenv("INVOCATION_ID"))...)); err != nil {
		return err
	}
	if err := run.Remove(context.Background(), own...); err != nil {
		k.report("trouble", err) // the node keeps trying
	}
	return nil
}

// InContainer reports whether the server runs in a container. Only its runtime can then end it, in
// no certain time, so a kill is no fence.
func (c *Child) InContainer() bool { return c.container != nil }

// removeContainers removes what a node has left at the container runtime, and reports whether it
// has. It waits while the runtime is down, because a start would fail and count as a crash.
func (c *Child) removeContainers(ctx context.Context, mark string) bool {
	var reported string
	for backoff := (retry.Backoff{First: 100 * time.Millisecond, Max: 2 * time.Second}); ; {
		err := c.container.Remove(ctx, nodeLabel(mark))
		if err == nil && reported != "" {
			c.update(func(*State) { c.startup.Failure = "" })
		}
		if err == nil || ctx.Err() != nil {
			return err == nil
		}
		if reason := "waiting for the container runtime: " + err.Error(); reason != reported {
			reported = reason
			c.log.Warn("cannot confirm that no container of the model server is left", "error", err)
			c.update(func(s *State) {
				s.Reason = reason
				c.startup.Failure = reason
			})
		}
		if backoff.Wait(ctx) != nil {
			return false
		}
	}
}
