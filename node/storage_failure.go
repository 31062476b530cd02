// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/timeralign"
)

// failStorage takes the node out of Raft after a storage error that is not safe to retry. Only a
// restart verifies the files again. Without a gate, there is nothing to keep running for.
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

// outliveStorage keeps a node with failed storage running while its gate has a primary. Otherwise it
// returns the failure: the cluster may need this node's vote, which a restart can bring back.
func (n *Node) outliveStorage(ctx context.Context) error {
	var lastServed time.Time
	for retry.Sleep(ctx, timeralign.In(time.Second)) == nil {
		switch err := n.storageFailure(); {
		case err == nil:
		case !n.hasOtherVoters():
			return err
		case lastServed.IsZero():
			n.log.Error("storage has failed: this node takes no part in Raft until it is restarted or replaced; its gate and model servers keep running", "error", err)
			lastServed = time.Now()
		case slices.ContainsFunc(n.gate.Groups(), n.hasLivePrimary):
			lastServed = time.Now()
		case time.Since(lastServed) > 2*n.cfg.Profile.Stall:
			return err
		}
	}
	return nil
}

func (n *Node) hasOtherVoters() bool {
	return slices.ContainsFunc(n.raft.GetConfiguration().Configuration().Servers, func(s raft.Server) bool {
		return s.Suffrage == raft.Voter && string(s.ID) != n.cfg.NodeID
	})
}

// hasLivePrimary does not depend on the local state.
func (n *Node) hasLivePrimary(group string) bool {
	_, found := n.locator.Primary(group)
	if h := n.holders[group]; h != nil && !found {
		_, found = h.Primary()
	}
	return found
}
