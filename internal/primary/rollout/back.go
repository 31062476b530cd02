// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/election"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// retryPause is how long after a failed step on the way back it is tried again at the earliest.
	retryPause = 5 * time.Second
	// answerTime is for how long the node of a primary that serves may miss to answer.
	answerTime = 2 * time.Second
	// failoverTime is for how long nobody may serve before a standby that is ready with the target
	// is no hope any more: a promotion takes less.
	failoverTime = 15 * time.Second
	// failedGrants is how many of the newest transitions say who could not serve on a way back.
	failedGrants = 50
)

// Serves reports whether the group has a primary that answers. It needs no times.
func Serves(v View) bool {
	l := lookAt(v)
	return l.primary != nil
}

// Tried are the nodes that were granted the group since a way back began, and could not serve.
// history has the newest transitions of a group.
func Tried(r *pb.Rollout, history func(group string, limit int) []*pb.Transition) []string {
	if r.GetPhase() != pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK {
		return nil
	}
	var out []string
	for _, t := range history(r.GetGroup(), failedGrants) {
		if t.GetEpoch() > r.GetPhaseIndex() && t.GetOutcome() == pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED {
			out = append(out, t.GetTo())
		}
	}
	return out
}

// rescue is a step of the way back that need not wait for others while nobody serves with the
// previous model, if there is one. Those that are gone are told together to get it: that takes
// nothing from the group. So are all if nobody serves, and no failover has helped.
func (l *look) rescue() (Decision, bool) {
	if l.forth || l.primary == nil && l.Unserved < answerTime {
		return Decision{}, false
	}
	pause := retryPause
	if l.primary != nil {
		pause = l.pause()
	}
	for _, c := range l.standbys {
		i := Instance(l.Rollout, c.NodeID)
		refused := i.GetState() == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_FAILED
		switch {
		case hot(c) && c.ModelDigest == l.goal: // it is the next primary
		case i.GetDesired().GetDigest() == l.goal && (!refused || l.InStep < pause): // it gets the model
		case !gone(c) && l.Unserved < failoverTime:
		default:
			return Decision{Step: Take, Node: c.NodeID}, true
		}
	}
	return Decision{}, false
}

// move is the switchover that is due, or what it waits for.
func (l *look) move() Decision {
	to, why := l.successor()
	if to == "" {
		return wait("no standby can take over with the model: %s", why)
	}
	if left := l.pause() - l.InEpoch; slices.Contains(l.Tried, to) && left > 0 {
		return wait("%s could not take over; retrying in %v", to, left.Round(time.Second))
	}
	return Decision{Step: Switch, Node: to}
}

// successor is the best standby that has the goal, or why there is none.
func (l *look) successor() (node, why string) {
	ranked, refused := election.Rank(l.standbys, election.Preference{
		DesiredDigest: l.goal,
		Zone:          l.Group.GetPolicy().GetPreferredZone(),
		AllowOffSite:  l.Group.GetPolicy().GetOffSiteFailover(),
	})
	var tried []string
	for _, c := range ranked {
		switch {
		case !hot(c) || c.Unwilling:
			refused = append(refused, election.Refusal{NodeID: c.NodeID, Reason: "the instance is " + said(c)})
		case slices.Contains(l.Tried, c.NodeID):
			tried = append(tried, c.NodeID)
		default:
			return c.NodeID, ""
		}
	}
	for _, c := range l.standbys {
		if slices.Contains(tried, c.NodeID) {
			return c.NodeID, ""
		}
	}
	var parts []string
	for _, r := range refused {
		parts = append(parts, r.NodeID+": "+r.Reason)
	}
	return "", cmp.Or(strings.Join(parts, "; "), "there is no standby")
}

// pause is how long after a failed step on the way back it is tried again. Each try takes a
// standby, or the primary, from the group for a while: the longer it has been in vain, the fewer
// there are.
func (l *look) pause() time.Duration { return max(retryPause, l.InPhase/4) }

// late reports whether what is in hand on the way back has had the time of a step: it must not keep
// the others any more.
func (l *look) late() bool {
	return !l.forth && l.InStep >= millis(l.Rollout.GetPlan().GetStepMs())
}

// startedAnew reports whether an instance that is gone may be down because it was told to get a
// model, whichever: a server with one model for life is down meanwhile. There is a time for that,
// since the way back has to come to its end.
func (l *look) startedAnew(c election.Candidate) bool {
	plan := l.Rollout.GetPlan()
	return Instance(l.Rollout, c.NodeID).GetState() == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING &&
		c.State == pb.InstanceState_INSTANCE_STATE_DOWN &&
		l.InStep < millis(plan.GetStepMs()) && l.InPhase < millis(plan.GetWholeMs())/2
}
