// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// heard is what nodes have logged.
type heard struct {
	mu   sync.Mutex
	text bytes.Buffer // guarded by mu
}

func (h *heard) Write(p []byte) (int, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.text.Write(p)
}

// TestHandover_ToANodeThatWasJustStarted: the leader's connections to it are broken, and the node
// stands for election until it hears from the leader. Raft would offer leadership in vain, and take
// no writes meanwhile.
func TestHandover_ToANodeThatWasJustStarted(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log heard
		c := New(t, Options{
			NoInstances: true,
			Configure:   func(cfg *node.Config) { cfg.Logger = slog.New(slog.NewTextHandler(&log, nil)) },
		})
		for _, end := range []func(*Member){(*Member).Stop, (*Member).Crash, (*Member).Stop, (*Member).Crash} {
			next := c.Others(c.WaitLeader())[0]
			end(next)
			next.Start()
			makeLead(t, c, next)
		}
		log.mu.Lock()
		defer log.mu.Unlock()
		for line := range strings.Lines(log.text.String()) {
			if strings.Contains(line, "leadership transfer failed") && !strings.Contains(line, "not ready to lead") {
				t.Error(line)
			}
		}
	})
}

// TestHandover_ToWhoReachesTheStandby: with one link cut the leader keeps its majority, and nobody
// else is elected. The only instance that is left gets the group all the same.
func TestHandover_ToWhoReachesTheStandby(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		witness, standby, first := c.Member("n1"), c.Member("n2"), c.Member("n3")
		makePrimary(t, c, first)
		makeLead(t, c, witness)
		witness.Instance.Kill()
		c.Network.CutBoth(raftID(witness), raftID(standby))
		first.Instance.Kill()
		wait.Until(t, Patience, func() error {
			g, _ := first.Node().Machine().Group(hastate.DefaultGroup)
			if g.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING || g.GetHolder() != standby.ID {
				_, leader := first.Node().Leader()
				return fmt.Errorf("%s leads, and the group is %v of %q", leader, g.GetPhase(), g.GetHolder())
			}
			return nil
		})
	})
}
