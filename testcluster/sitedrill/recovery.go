// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/chaos/rig"
)

// loseMainSite kills the main site under writes and recovers on the replicas, with the same client.
func (d *drill) loseMainSite(ctx context.Context) error {
	before, err := awaitStatus(ctx, d.main[0], false, servesAfter(0))
	if err != nil {
		return err
	}
	writers := startLoad(ctx, d.client)
	// The cut drops what is in flight, as the loss of a site would.
	err = errors.Join(retry.Sleep(ctx, 2*d.phase), d.setLink(rig.Policy{Cut: true}))
	for _, h := range d.main {
		err = errors.Join(err, h.Kill())
	}
	killed, written := time.Now(), writers.stop()
	if err != nil {
		return err
	}
	// Recovery is refused for as long as the replicas count the voters as reachable.
	if err := until(ctx, func() error { return d.hactl(ctx, d.remote, "recover", "--yes") }); err != nil {
		return err
	}
	recovered := time.Since(killed)
	after, err := awaitStatus(ctx, d.remote[0], false, servesAfter(before.GetGroups()[0].GetEpoch()))
	if err != nil {
		return err
	}
	served := time.Since(killed)
	lost, window, err := writers.lost(ctx, d.client, killed)
	if err != nil {
		return err
	}
	fmt.Printf("data lost: %d of %d acknowledged writes, the last %d ms\n", lost, written, window.Milliseconds())
	fmt.Printf("time to serve: %.1f s after the kill, on %s (hactl recover returned after %.1f s)\n",
		served.Seconds(), after.GetGroups()[0].GetHolder(), recovered.Seconds())
	return nil
}

// moveBack follows the runbook: the main site joins as replicas, then the sites swap roles.
func (d *drill) moveBack(ctx context.Context) error {
	begun := time.Now()
	if err := d.setLink(rig.Policy{Delay: d.delay}); err != nil {
		return err
	}
	for _, h := range d.main {
		if err := h.Wipe(ctx); err != nil {
			return err
		}
		err := h.Start(rig.NodeStart{Join: d.rig.Endpoints(), Replica: true, Args: []string{"--zone", "main"}})
		if err != nil {
			return err
		}
	}
	if err := d.awaitHealthy(ctx, d.remote[0], voters); err != nil {
		return err
	}
	var steps [][]string
	for _, h := range d.main {
		steps = append(steps, []string{"member", "promote", h.NodeID()})
	}
	for _, h := range d.remote {
		steps = append(steps, []string{"member", "demote", h.NodeID(), "--yes"})
	}
	for _, step := range append(steps, []string{"switchover", "--to", d.main[0].NodeID()}) {
		// The leader may learn a second later than another node that a replica has caught up.
		if err := until(ctx, func() error { return d.hactl(ctx, d.rig.Hosts(), step...) }); err != nil {
			return err
		}
	}
	if err := d.awaitHealthy(ctx, d.main[0], replicas); err != nil {
		return err
	}
	fmt.Printf("way back: %.1f s\n", time.Since(begun).Seconds())
	return nil
}
