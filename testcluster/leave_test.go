// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/node"
	"github.com/hastate/hastate/transport"
)

// noOffers is a network that loses offers of leadership.
type noOffers struct {
	transport.FaultHook
	lost *atomic.Int32
}

func (n noOffers) Before(ctx context.Context, from, to raft.ServerID, kind string) error {
	if kind == transport.KindTimeoutNow {
		n.lost.Add(1)
		return errors.New("the offer is lost")
	}
	return n.FaultHook.Before(ctx, from, to, kind)
}

// TestStop_LeadershipGoesToNobody: a node that stops does not spend its time on handovers that
// fail. Its gate needs it, and the others elect a leader soon.
func TestStop_LeadershipGoesToNobody(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var lost atomic.Int32
		c := New(t, Options{
			NoInstances: true,
			Configure:   func(cfg *node.Config) { cfg.Faults.Network = noOffers{cfg.Faults.Network, &lost} },
		})
		c.WaitLeader().Stop()
		if n := lost.Load(); n == 0 || n > 2 {
			t.Errorf("leadership was offered %d times", n)
		}
		c.WaitLeader()
	})
}
