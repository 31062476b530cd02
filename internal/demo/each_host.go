// SPDX-License-Identifier: Apache-2.0

package demo

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/process/proc"
)

var gateURL = regexp.MustCompile(`url=(http://\S+)\n`)

// startAppGate runs "hanode gate" beside the demo's client.
func startAppGate(ctx context.Context, c *cluster) (err error) {
	c.appGate, err = proc.Start(proc.Spec{
		Name: "the client's gate",
		Path: c.options.Hanode,
		Args: []string{"gate", "--listen", "127.0.0.1:0", "--members", c.join},
	})
	if err != nil {
		return err
	}
	return c.poll(ctx, "the client's gate", func() error {
		m := gateURL.FindStringSubmatch(c.appGate.Tail())
		if m == nil {
			return fmt.Errorf("it printed %q", c.appGate.Tail())
		}
		c.appGateURL = m[1]
		return nil
	})
}

// killEachHost kills the primary's host, and then beside the stream the standby's and the next
// primary's. Each is back before the next one dies, because three hosts tolerate the loss of one.
func killEachHost(ctx context.Context, c *cluster) (string, error) {
	first, err := c.primaryHost(ctx)
	if err != nil {
		return "", err
	}
	if err := first.kill(); err != nil {
		return "", err
	}
	c.background.Go(func() { c.laterFaults = c.killOthers(ctx, first) })
	return killed(first, "the primary"), nil
}

func killed(h *host, role string) string {
	return fmt.Sprintf("SIGKILL to node and model server of %s, %s", h.id, role)
}

func (c *cluster) killOthers(ctx context.Context, first *host) error {
	if err := c.restartAfter(ctx, first, 1); err != nil {
		return err
	}
	primary, err := c.primaryHost(ctx)
	if err != nil {
		return err
	}
	standby := c.hosts[slices.IndexFunc(c.hosts, func(h *host) bool { return h != first && h != primary })]
	for i, h := range []*host{standby, primary} {
		if c.streamEnded.Load() {
			return fmt.Errorf("the stream ended before %s could be killed: this machine is too busy", h.id)
		}
		c.timeline.add(time.Now(), "%s", killed(h, []string{"a standby", "the primary"}[i]))
		if err := h.kill(); err != nil {
			return err
		}
		if err := c.restartAfter(ctx, h, int32(i)+1); err != nil { //nolint:gosec // 1 or 2
			return err
		}
	}
	return nil
}

// restartAfter waits until the stream has gone on without a host, having resumed so many times in
// all. It then starts the host again, and waits until that has rejoined.
func (c *cluster) restartAfter(ctx context.Context, h *host, resumes int32) error {
	const proof = 10 // more tokens than can be on their way
	before := c.streamed.Load()
	err := c.poll(ctx, "the stream to continue without "+h.id, func() error {
		if !c.streamEnded.Load() && (c.resumes.Load() < resumes || c.streamed.Load() < before+proof) {
			return errors.New("it has paused")
		}
		return nil
	})
	if err == nil {
		err = c.startHost(h)
	}
	if err == nil {
		err = c.waitRejoined(ctx, h)
	}
	c.timeline.add(time.Now(), "%s is back", h.id)
	return err
}

// waitRejoined waits until a node serves a linearizable read, for which it must have caught up.
func (c *cluster) waitRejoined(ctx context.Context, h *host) error {
	return c.poll(ctx, h.id+" to rejoin", func() error {
		ctx, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
		defer cancel()
		direct, err := client.Dial(client.Options{Endpoints: []string{h.grpc}, Name: "demo"})
		if err != nil {
			return err
		}
		_, err = direct.Primary(ctx, "")
		return errors.Join(err, direct.Close())
	})
}
