// SPDX-License-Identifier: Apache-2.0

package demo

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/hanode/launch"
)

var gateURL = regexp.MustCompile(`url=(http://\S+)\n`)

// startAppGate runs "hanode gate" beside the demo's client.
func startAppGate(ctx context.Context, c *cluster) error {
	gate, err := c.Start(proc.Spec{
		Name: "the client's gate",
		Path: c.options.Hanode,
		Args: []string{"gate", "--listen", "127.0.0.1:0", "--members", c.members()},
	})
	if err != nil {
		return err
	}
	return c.Await(ctx, "the client's gate", func() error {
		m := gateURL.FindStringSubmatch(gate.Tail())
		if m == nil {
			return fmt.Errorf("it printed %q", gate.Tail())
		}
		c.appGateURL = m[1]
		return nil
	})
}

// killEachHost kills the primary's host, a standby's, and then the remaining one, which has the
// next primary. Each is back before the next one dies, because three hosts tolerate one loss.
func killEachHost(ctx context.Context, c *cluster) error {
	left := slices.Clone(c.Hosts)
	for round := 1; round <= nodes; round++ {
		primary, err := c.primaryHost(ctx)
		if err != nil {
			return err
		}
		victim := left[0]
		switch {
		case round == 1:
			victim = primary
		case victim == primary:
			victim = left[len(left)-1]
		}
		left = slices.DeleteFunc(left, func(h *launch.Host) bool { return h == victim })

		role := "a standby"
		if victim == primary {
			role = "the primary"
			c.planned.Add(1)
		}
		c.timeline.fault("SIGKILL to node and model server of %s, %s", victim.ID, role)
		if err := killProcesses(victim); err != nil {
			return err
		}
		if err := c.continueWithout(ctx, victim, tokens*round/nodes); err != nil {
			return err
		}
		if err := c.restart(ctx, victim); err != nil {
			return err
		}
	}
	return nil
}

// continueWithout raises the limit after a host was killed. It waits for a token beyond the old
// limit, which proves that the cluster works without that host.
func (c *cluster) continueWithout(ctx context.Context, h *launch.Host, limit int) error {
	old := c.limit.current()
	if err := c.allow(ctx, limit); err != nil {
		return err
	}
	return c.Await(ctx, "the stream to continue without "+h.ID, func() error {
		if int(c.streamed.Load()) <= old {
			return errors.New("it has paused")
		}
		return nil
	})
}

// restart starts a host again, and waits until its node serves a linearizable read, for which it
// must have caught up.
func (c *cluster) restart(ctx context.Context, h *launch.Host) error {
	if err := c.startHost(ctx, h); err != nil {
		return err
	}
	direct, err := client.Dial(client.Options{Endpoints: []string{h.GRPC}, NoDiscovery: true, Name: "demo"})
	if err != nil {
		return err
	}
	defer func() { _ = direct.Close() }()
	err = c.Await(ctx, h.ID+" to rejoin", func() error {
		if !h.Node.Running() {
			c.fail(fmt.Errorf("node %s exited unexpectedly with code %d", h.ID, h.Node.ExitCode()))
		}
		_, err := direct.Primary(ctx, "")
		return err
	})
	if err == nil {
		c.timeline.event("%s is back", h.ID)
	}
	return err
}
