// SPDX-License-Identifier: Apache-2.0

package election

import (
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// ReliefAfter is for how long a primary must have slept until another takes over: whoever lets
	// it sleep for a moment wakes it by then.
	ReliefAfter = 2 * time.Second
	// ReliefAgainAfter replaces ReliefAfter for ReliefPause after a relief, so that primaries that
	// are put to sleep in turn change less often. It is far below the time for which gates hold
	// requests.
	ReliefAgainAfter = 5 * time.Second
	// ReliefPause is how long after a relief the next one needs ReliefAgainAfter.
	ReliefPause = time.Minute
)

// Fails reports whether a primary that has its lease, and answers, fails its clients: it sleeps, or
// it has no model and could not load it when its node told it to. Without a model alone it does
// not: the next request may load it, which may take its time.
func Fails(primary Candidate) bool {
	return primary.State == pb.InstanceState_INSTANCE_STATE_WARM ||
		primary.State == pb.InstanceState_INSTANCE_STATE_LIVE && primary.Unwilling
}

// ReliefView is what it depends on whether a primary that fails its clients is replaced.
type ReliefView struct {
	Group *pb.Group
	// Primary is how the holder's instance has answered just now, Ranked those that may take over,
	// best first.
	Primary Candidate
	Ranked  []Candidate
	// Asleep is since when the leader has seen the primary asleep, or without a model, under its
	// epoch.
	Asleep clock.Instant
	// Last is when the leader last replaced a primary of the group for that, or 0.
	Last clock.Instant
	Now  clock.Instant
}

// Relieve returns who takes over from a primary that fails its clients, empty if nobody does now.
// Without a standby that is READY it stays: it may be woken, or get its model back, and nobody else
// could do better.
func Relieve(v ReliefView) string {
	g := v.Group
	switch {
	case g.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING || g.GetPaused() || g.GetHeld() || g.GetRevoked():
		return ""
	case v.Primary.NodeID != g.GetHolder() || !Fails(v.Primary):
		return ""
	case v.Asleep == 0 || v.Now.Sub(v.Asleep) < ReliefAfter:
		return ""
	case v.Last != 0 && v.Now.Sub(v.Last) < ReliefPause && v.Now.Sub(max(v.Asleep, v.Last)) < ReliefAgainAfter:
		return ""
	}
	for _, c := range v.Ranked {
		if c.NodeID != g.GetHolder() && c.State == pb.InstanceState_INSTANCE_STATE_READY && !c.Unwilling {
			return c.NodeID
		}
	}
	return ""
}

// ReplaceImpaired returns the standby that takes over from an impaired primary, or empty if none is
// better. One that has failed before gets another turn only if the primary has shown that the
// requests can be served, so instances that are equally bad are each tried once.
func ReplaceImpaired(g *pb.Group, primary Candidate, ranked []Candidate) string {
	if primary.Impaired == "" ||
		g.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING ||
		g.GetPaused() ||
		g.GetHeld() ||
		g.GetRevoked() {
		return ""
	}
	for _, c := range ranked {
		usable := c.State == pb.InstanceState_INSTANCE_STATE_READY || c.Suspended()
		noBetter := c.FailedBefore && primary.FailedBefore && !primary.HasServed
		if usable && c.NodeID != primary.NodeID && c.Impaired == "" && !noBetter {
			return c.NodeID
		}
	}
	return ""
}
