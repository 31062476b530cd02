// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"context"
	"slices"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/state/cause"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// sleeper is a primary that sleeps, or has no model.
type sleeper struct {
	epoch uint64
	// since is when this leader has seen it first.
	since clock.Instant
}

// lookForSleepers lets others take over from primaries that sleep, or have lost their model for
// good. It belongs to the loop, and does something about once in maxSleep, which is how long the
// loop sleeps at most: their records are all that is read until one sleeps, and another is ready.
func (c *Coordinator) lookForSleepers() {
	now := c.cfg.Clock.Now()
	if now.Sub(c.lookedForSleepers) < maxSleep/2 {
		return
	}
	c.lookedForSleepers = now
	seen := map[string]sleeper{}
	instances := c.cfg.State.Instances("")
	for _, i := range instances {
		if s := i.GetState(); s != pb.InstanceState_INSTANCE_STATE_WARM && s != pb.InstanceState_INSTANCE_STATE_LIVE {
			continue
		}
		g, _ := c.cfg.State.Group(i.GetGroup())
		if g.GetHolder() != i.GetNodeId() || g.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING {
			continue
		}
		s := sleeper{epoch: g.GetEpoch(), since: now}
		if known := c.sleepers[g.GetName()]; known.epoch == s.epoch {
			s = known
		}
		seen[g.GetName()] = s
		another := slices.ContainsFunc(instances, func(o *pb.Instance) bool {
			return o.GetGroup() == i.GetGroup() && o.GetState() == pb.InstanceState_INSTANCE_STATE_READY
		})
		if another && now.Sub(s.since) >= election.ReliefAfter {
			c.relieve(g, s)
		}
	}
	c.sleepers = seen
}

// relieve asks the primary aside, and then the candidates, unless something is under way for the
// group.
func (c *Coordinator) relieve(g *pb.Group, asleep sleeper) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.standing(g.GetName())
	if s.busy != nil || s.order != nil || c.ctx == nil {
		return
	}
	last := max(s.relieved, c.lastRelief(g.GetName()))
	now := c.cfg.Clock.Now()
	if last != 0 &&
		now.Sub(last) < election.ReliefPause &&
		now.Sub(max(asleep.since, last)) < election.ReliefAgainAfter {
		return
	}
	if r, _ := c.cfg.State.Rollout(g.GetName()); rollout.Active(r) {
		return // that moves the group itself, to a standby with the right model
	}
	c.attempt(s, func(ctx context.Context) {
		// One without a model may load it with the next request, and be without for days: a
		// failover must not wait for others that are down.
		primary, ok := c.canvassOne(ctx, g.GetName(), g.GetHolder(), probe{})
		if !ok || !election.Fails(primary) {
			return
		}
		v := election.ReliefView{Group: g, Primary: primary, Asleep: asleep.since, Last: last}
		ch := choice{never: g.GetHolder()}
		v.Ranked, _ = c.rank(g, c.canvassFor(ctx, g, ch), ch)
		v.Now = c.cfg.Clock.Now()
		if to := election.Relieve(v); to != "" {
			what := "the primary is asleep: "
			if v.Primary.State == pb.InstanceState_INSTANCE_STATE_LIVE {
				what = "the primary has no model: "
			}
			c.replaceSleeper(g, move{to: to, reason: input.RecordText(what + v.Primary.Reason), by: c.cfg.NodeID})
		}
	})
}

// lastRelief is when a primary of the group that slept was replaced last, whoever led then; 0:
// never. It may be later than it was, if this node has started or got a snapshot since.
func (c *Coordinator) lastRelief(group string) clock.Instant {
	for _, t := range c.cfg.State.History(group, 0) {
		// All other switchovers are an operator's, of a rollout that is taken back, or of a node
		// that stopped.
		by := t.GetDetectedBy()
		if cause.OfTransition(t) == cause.ServerFailed &&
			t.GetKind() == pb.TransitionKind_TRANSITION_KIND_SWITCHOVER &&
			by != "" &&
			by != byOperator {
			return c.storedAt(t.GetEpoch())
		}
	}
	return 0
}

// replaceSleeper begins a switchover like that of an operator. Whether it succeeds or not, the next
// one comes only after a pause.
func (c *Coordinator) replaceSleeper(g *pb.Group, m move) {
	c.mu.Lock()
	c.standing(g.GetName()).relieved = c.cfg.Clock.Now()
	c.mu.Unlock()
	_, err := c.begin(g.GetName(), switchingOver, func(ctx context.Context, o *order) {
		if _, err := c.switchover(ctx, o, g, m); err != nil && ctx.Err() == nil {
			c.log.Warn("the primary cannot serve, and no standby can take over",
				"group", g.GetName(),
				"primary", g.GetHolder(),
				"error", err)
		}
	}, func() {})
	if err != nil {
		c.log.Debug("the primary cannot serve, and another operation is in progress",
			"group", g.GetName(),
			"error", err)
	}
}
