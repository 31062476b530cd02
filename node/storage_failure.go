// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/storage/datadir"
)

// failStorage takes the node out of Raft after a storage error that is not safe to retry. The files
// must be opened again. Without a gate, there is nothing to keep running for.
func (n *Node) failStorage(err error) {
	explained := n.withRemedy(err)
	n.storageErr.CompareAndSwap(nil, &explained)
	if !n.running.Load() || n.gate == nil {
		n.fail(err)
	}
}

func (n *Node) storageFailure() error {
	if err := n.storageErr.Load(); err != nil {
		return *err
	}
	return nil
}

// outliveStorage has a node with failed storage reloaded once its files can be opened again. A
// program that embeds the node may not reload it. The node then ends if its gate has no primary:
// the cluster may need its vote, which a restart brings back.
func (n *Node) outliveStorage(ctx context.Context) error {
	for n.storageFailure() == nil {
		if err := retry.Sleep(ctx, clock.InAligned(time.Second)); err != nil {
			return err
		}
	}
	if n.Diverged() != nil {
		return nil // it waits for a repair
	}
	failure := n.storageFailure()
	n.log.Error("storage has failed: this node takes no part in Raft until "+rejoinsWhen(failure)+
		"; its gate and model servers keep running",
		"error", failure)
	if !datadir.FromDisk(failure) {
		return nil
	}
	for n.awaitIntactStorage(ctx) == nil {
		n.log.Info("the disk works and the data is intact: reloading to rejoin the cluster")
		n.RequestReload()
		asked := time.Now()
		served := time.Now()
		for time.Since(asked) < reloadRetry && retry.Sleep(ctx, time.Second) == nil {
			if len(n.ReloadRequested()) == 0 || slices.ContainsFunc(n.gate.Groups(), n.hasLivePrimary) {
				served = time.Now()
			} else if time.Since(served) > 2*n.cfg.Profile.Stall {
				n.fail(failure)
			}
		}
	}
	return nil
}

// reloadRetry is the wait after a reload that did not happen, as when requests could not drain.
const reloadRetry = time.Minute

func rejoinsWhen(failure error) string {
	if datadir.FromDisk(failure) {
		return "its disk works and its data is intact"
	}
	return "it is restarted or replaced"
}

// recheckRest keeps the verification of a large, corrupt directory to a tenth of the disk's time.
const recheckRest = 9

func (n *Node) awaitIntactStorage(ctx context.Context) error {
	for rest, tries := n.cfg.Profile.Stall, 0; retry.Sleep(ctx, rest) == nil; tries++ {
		begun := time.Now()
		err := n.dir.Recheck()
		if err == nil {
			return nil
		}
		if tries&(tries-1) == 0 { // ever less often
			n.log.Warn("storage is still unusable", "error", err)
		}
		rest = min(max(n.cfg.Profile.Stall, recheckRest*time.Since(begun)), 10*time.Minute)
	}
	return ctx.Err()
}

// hasLivePrimary does not depend on the local state.
func (n *Node) hasLivePrimary(group string) bool {
	_, found := n.locator.Primary(group)
	if h := n.holders[group]; h != nil && !found {
		_, found = h.Primary()
	}
	return found
}
