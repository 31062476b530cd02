// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/apikeys"
	"github.com/hastate/hastate/internal/security/auth"
)

// catchUpTime is for how long after its start a node makes clients wait for its state to be
// current: a key may have been removed while it was down. After that it serves with what it knows,
// also without a quorum.
const catchUpTime = 5 * time.Second

// newKeyCheck returns proxy.Config.KeyRemoved.
func (n *Node) newKeyCheck() func(ctx context.Context, key string) bool {
	patience := time.Now().Add(catchUpTime)
	var refused sync.Map // outlives a storage failure; the gate asks only about the keys in its file
	return func(ctx context.Context, key string) bool {
		if left := time.Until(patience); left > 0 {
			retry.PollFor(ctx, left, 5*time.Millisecond, func() bool {
				_, caughtUp := n.reads.FreshAsOf()
				return caughtUp
			})
		}
		id := apikeys.RemovedID(key)
		_, removed, err := n.machine.Session(auth.FleetGroup, id)
		switch _, before := refused.Load(id); {
		case err != nil:
			return before
		case removed && !before:
			refused.Store(id, true)
		case before && !removed:
			refused.Delete(id)
		}
		return removed
	}
}
