// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"context"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/timeralign"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// evLooked is what the state of this node said. The loop does not look by itself: to
// look may take as long as a disk hangs, because an entry that is being applied may have
// to be read, and a lease must be ended meanwhile.
type evLooked struct {
	// at is an instant before the look.
	at clock.Instant
	// group is nil if there is none.
	group *pb.Group
	// own is the record of this node's instance, nil if there is none.
	own *pb.Instance
	// rollout is the newest of the group, nil if it had none.
	rollout *pb.Rollout
	// lost is why the group's former primary was, if this node holds it because of that and there
	// was no calm period since.
	lost string
}

func (e evLooked) apply(m *machine, now clock.Instant) {
	m.rollout = e.rollout
	m.lost = e.lost
	r := m.rec
	if e.group != nil && (r == nil || r.GetRevision() != e.group.GetRevision() || r.GetEpoch() != e.group.GetEpoch()) {
		evRecord{group: e.group}.apply(m, now)
	}
}

// follow brings what the log says to the loop, on every change of its group and once in checkEvery,
// until ctx ends.
func (l *loop) follow(ctx context.Context) {
	for {
		changed := l.cfg.State.ChangedIn(l.cfg.Group)
		if !l.tell(ctx, l.look()) || retry.SleepOrWake(ctx, timeralign.In(checkEvery), changed) != nil {
			return
		}
	}
}

func (h *Holder) look() evLooked {
	e := evLooked{at: h.cfg.Clock.Now()}
	// In this order: the entry that ends a rollout also says what is desired from then on.
	e.rollout, _ = h.cfg.State.Rollout(h.cfg.Group)
	e.group, _ = h.cfg.State.Group(h.cfg.Group)
	e.lost = h.lost(e.group)
	for _, i := range h.cfg.State.Instances(h.cfg.Group) {
		if i.GetNodeId() == h.cfg.NodeID {
			e.own = i
		}
	}
	return e
}

func (h *Holder) lost(g *pb.Group) string {
	if g.GetHolder() != h.cfg.NodeID || g.GetFailoversSinceCalm() == 0 {
		return ""
	}
	for _, t := range h.cfg.State.History(h.cfg.Group, 1) {
		if t.GetEpoch() == g.GetEpoch() && t.GetKind() == pb.TransitionKind_TRANSITION_KIND_FAILOVER {
			return t.GetReason()
		}
	}
	return ""
}
