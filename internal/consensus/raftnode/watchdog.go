// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
)

// Watchdog watches for stalled storage, which the node outlives. transferStuck is how long Raft has
// refused writes for a leadership transfer. After one that never ends the node is FollowerOnly, and
// Watchdog returns the error of Config.Stalled if no other node leads, since a restart may then
// help.
func (n *Node) Watchdog(ctx context.Context, transferStuck func() time.Duration) error {
	if n.cfg.IgnoreStalls {
		<-ctx.Done()
		return nil
	}
	var storage, transfer repeated
	var lastLed time.Time
	interval := n.cfg.Profile.Heartbeat / 3
	return apart(ctx, interval, func() error {
		if !n.stoodStill(interval + clock.AlignStep) { // else a write need not be slow that seems to be
			n.reportSlow()
		}
		what, d := n.StorageStall()
		switch down := storage.seen(what != ""); {
		case n.storageDown.Swap(down) == down:
		case down:
			n.log.Error("storage is stalled: this node takes no part in Raft and refuses API calls until it "+
				"recovers; its gate and model servers keep running",
				"stalled", what,
				"duration", d.Round(time.Millisecond))
		default:
			n.log.Info("storage has recovered: rejoining the cluster")
		}
		// raft#696: it would refuse every write for as long as it leads.
		if d := transferStuck(); transfer.seen(d > max(n.cfg.Profile.Stall, 2*n.cfg.Profile.Heartbeat)) &&
			!n.followerOnly.Swap(true) {
			n.log.Error("a Raft leadership transfer is stuck: " +
				"this node still votes and serves, but cannot be the leader until it is restarted")
		}
		if _, leader := n.Raft.LeaderWithID(); !n.FollowerOnly() || leader != "" && string(leader) != n.cfg.NodeID {
			lastLed = time.Now()
		} else if d := time.Since(lastLed); d > 2*n.cfg.Profile.Stall {
			return n.cfg.Stalled("a Raft leadership transfer", d)
		}
		return nil
	})
}

// FollowerOnly reports that a stuck leadership transfer keeps this process from leading again.
func (n *Node) FollowerOnly() bool { return n.followerOnly.Load() }

// StorageStall returns what has made no progress for Profile.Stall, or "", and for how long.
func (n *Node) StorageStall() (what string, d time.Duration) {
	if d := n.logs.Stalled(); d > n.cfg.Profile.Stall {
		return "a Raft log write", d
	}
	if d := n.applier.stalled(); d > n.applyStall() {
		return "the state machine", d
	}
	return "", 0
}

// StorageDown reports a storage failure, or a StorageStall that Watchdog sees. It is cheap enough
// for every request.
func (n *Node) StorageDown() bool { return n.storageDown.Load() || n.cfg.StorageFailure() != nil }

// View is Raft for callers that route by leadership. A leader that is stuck in a write cannot step
// down, so View hides its leadership while StorageDown.
type View struct {
	*raft.Raft
	n *Node
}

// View returns the node's View.
func (n *Node) View() View { return View{n.Raft, n} }

// State is that of Raft.
func (v View) State() raft.RaftState {
	if v.n.StorageDown() {
		return raft.Follower
	}
	return v.Raft.State()
}

// LeaderWithID is that of Raft.
func (v View) LeaderWithID() (raft.ServerAddress, raft.ServerID) {
	if v.n.StorageDown() && v.Raft.State() == raft.Leader {
		return "", ""
	}
	return v.Raft.LeaderWithID()
}

// apart calls look until it returns an error or ctx ends, and leaves at least interval
// between two calls. A ticker does not: after this process has stood still it makes up for
// a tick, and the next one may be due at once.
func apart(ctx context.Context, interval time.Duration, look func() error) error {
	for retry.Sleep(ctx, clock.AfterAligned(interval, clock.AlignStep)) == nil {
		if err := look(); err != nil {
			return err
		}
	}
	return nil
}

// repeated is something that counts when two looks in a row have seen it. Seen
// once it may be this process that stood still (SIGSTOP, suspend): what was running
// then ends before the next look.
type repeated struct{ before bool }

func (r *repeated) seen(now bool) bool {
	twice := now && r.before
	r.before = now
	return twice
}

// reportSlow says once per slow write why this node stops leading, and counts it.
func (n *Node) reportSlow() {
	d := n.logs.Stalled()
	if d < n.cfg.Profile.Heartbeat {
		n.slow.now = false
		return
	}
	if !n.slow.now {
		n.slow.now = true
		n.slow.count.Add(1)
		n.log.Warn("slow Raft log write: "+
			"this node sends no heartbeats until the write completes, so that another node can become leader",
			"duration", d.Round(time.Millisecond))
	}
}

// applyStall is longer than the log's: entries may wait for the flush of a large
// state. The restore of a snapshot is not counted.
func (n *Node) applyStall() time.Duration { return 2 * n.cfg.Profile.Stall }

// Delays counts the slow log writes and the pauses of this process that Watchdog has seen.
func (n *Node) Delays() (slowWrites, pauses uint64) {
	return n.slow.count.Load(), n.standstills.count.Load()
}
