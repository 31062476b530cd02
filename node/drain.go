// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"errors"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// Drain prepares the node's model servers for a stop. It moves the requests that can move, and waits
// until the others and the servers' jobs have ended, or ctx has. It cuts none. The error says what is
// left. Either way, the servers get no balanced requests until resume is called.
//
// A primary keeps its role, because its jobs can only be reached there.
func (n *Node) Drain(ctx context.Context) (resume func(), err error) {
	var cordons []func()
	resume = func() {
		for _, restore := range cordons {
			restore()
		}
	}
	if n.gate == nil {
		return resume, nil
	}
	atOnce, cancel := context.WithCancel(ctx)
	cancel()
	for group := range n.holders {
		cordons = append(cordons, n.gate.Cordon(atOnce, group))
	}

	for group, h := range n.holders {
		jobsEnded := func() bool {
			_, primary := h.Primary()
			return !primary || !n.gate.HasOpenJobs(group)
		}
		vacate := func() error { return n.gate.Vacate(ctx, group, time.Second, func() bool { return false }) }
		if vacate() != nil {
			return resume, errors.New("requests are running")
		}
		if retry.Poll(ctx, leasedPoll, jobsEnded) != nil {
			return resume, errors.New("clients are asking about its jobs")
		}
	}
	return resume, nil
}
