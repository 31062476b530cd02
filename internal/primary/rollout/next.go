// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/election"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// enoughRequests is how many requests a rate of errors is judged by at least. Failures that
	// would be too many of so many need not wait for the others.
	enoughRequests = 100
)

// Steps of a Decision; Wait is none.
const (
	Wait   = pb.RolloutStep_ROLLOUT_STEP_UNSPECIFIED
	Take   = pb.RolloutStep_ROLLOUT_STEP_TAKE
	Pass   = pb.RolloutStep_ROLLOUT_STEP_PASS
	Switch = pb.RolloutStep_ROLLOUT_STEP_SWITCH
	End    = pb.RolloutStep_ROLLOUT_STEP_END
	GoBack = pb.RolloutStep_ROLLOUT_STEP_GO_BACK
	GiveUp = pb.RolloutStep_ROLLOUT_STEP_GIVE_UP
)

// Traffic is what clients got of the primary since the newest step, or since it was granted the
// group if that came later. The zero value: nobody has measured.
type Traffic struct{ Requests, Failed uint64 }

// View is what a decision is made of. It is to be read after the record.
type View struct {
	Rollout *pb.Rollout
	Group   *pb.Group
	// Instances are all of the group. One whose node does not answer has the state
	// UNSPECIFIED.
	Instances []election.Candidate
	// InPhase is the time since the phase began.
	InPhase time.Duration
	// InStep is the time since the newest step began.
	InStep time.Duration
	// InEpoch is the time since the group was last granted.
	InEpoch time.Duration
	// Unserved is for how long nobody has served, as far as the leader has seen: see Serves. 0
	// while somebody does.
	Unserved time.Duration
	// Died are the nodes whose instance has gone down while the node itself went on: no host was
	// started anew.
	Died []string
	// Wrong are the nodes whose health checks have ejected their instance for errors or wrong answers.
	Wrong []string
	// Tried are the nodes that did not take over on this way back, although they were to.
	Tried []string
	// Last is the node that the leader's newest step was about, empty if there is none.
	Last    string
	Traffic Traffic
	// StandbyTraffic is that of the other instances, by node. They have some if the group is
	// balanced.
	StandbyTraffic map[string]Traffic
	// Baseline is the traffic of the previous version while both versions served.
	Baseline Traffic
}

// Decision is what comes next. Node is set for Take, Pass and Switch. Reason is for people;
// of Wait it says what is waited for.
type Decision struct {
	Step   pb.RolloutStep
	Node   string
	Reason string
}

// Next decides. What is decided is to be carried out, and noted in the record, before it is
// asked again.
func Next(v View) Decision {
	r := v.Rollout
	switch {
	case !Active(r):
		return wait("the rollout has ended")
	case r.GetPaused():
		return wait("the rollout is paused")
	}
	l := lookAt(v)
	if why := l.overdue(); why != "" {
		return l.stop(why)
	}
	if l.forth {
		if why := l.broken(); why != "" {
			return l.stop(why)
		}
	}
	d := l.next()
	if limit := millis(r.GetPlan().GetStepMs()) + l.bake(); l.forth && l.stands(d) && v.InStep > limit {
		return l.stop(fmt.Sprintf("no progress for %v: %s", limit, d.Reason))
	}
	return d
}

// stands reports whether a decision brings the rollout no further. A switchover that was
// begun and not done is tried again, in the same step.
func (l *look) stands(d Decision) bool {
	return d.Step == Wait || d.Step == Switch && l.Group.GetDesiredModel().GetDigest() == l.goal
}

func wait(format string, args ...any) Decision {
	return Decision{Reason: fmt.Sprintf(format, args...)}
}

func millis(ms uint64) time.Duration { return time.Duration(ms) * time.Millisecond }

// look is a View, sorted.
type look struct {
	View
	// forth: the way to the target, not back.
	forth bool
	goal  string
	// primary is nil if none serves, or its node does not answer.
	primary  *election.Candidate
	standbys []election.Candidate
}

func lookAt(v View) look {
	l := look{
		View:  v,
		forth: v.Rollout.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_RUNNING,
		goal:  Goal(v.Rollout).GetDigest(),
	}
	for _, c := range v.Instances {
		switch {
		case v.Group.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING || v.Group.GetHolder() != c.NodeID:
			l.standbys = append(l.standbys, c)
		case !gone(c):
			l.primary = &c
		}
	}
	slices.SortFunc(l.standbys, func(a, b election.Candidate) int { return cmp.Compare(a.NodeID, b.NodeID) })
	// The others come first: one that fails again and again must not keep them.
	if i := slices.IndexFunc(l.standbys, func(c election.Candidate) bool { return c.NodeID > v.Last }); i > 0 {
		l.standbys = slices.Concat(l.standbys[i:], l.standbys[:i])
	}
	return l
}

func (l *look) bake() time.Duration { return millis(l.Rollout.GetPlan().GetBakeMs()) }

// stop ends the way that the rollout is on.
func (l *look) stop(why string) Decision {
	if l.forth {
		return Decision{Step: GoBack, Reason: why}
	}
	return Decision{Step: GiveUp, Reason: why}
}

// overdue says why there is no more time for this way, if there is not.
func (l *look) overdue() string {
	limit := millis(l.Rollout.GetPlan().GetWholeMs())
	if l.forth { // each instance may have to bake, and the switchover
		limit += l.bake() * time.Duration(len(l.Instances)+2)
	}
	if l.InPhase <= limit {
		return ""
	}
	return fmt.Sprintf("timeout: the rollout did not finish within %v", limit)
}

// broken says what speaks against the target.
func (l *look) broken() string {
	for _, i := range l.Rollout.GetInstances() {
		if i.GetState() == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_FAILED {
			return fmt.Sprintf("%s: %s", i.GetNodeId(), i.GetReason())
		}
	}
	if why := l.tooManyErrors(); why != "" {
		return why
	}
	for _, c := range l.Instances {
		if c.ModelDigest == l.goal && slices.Contains(l.Wrong, c.NodeID) {
			return because(c.NodeID+" is ejected with the new version", c.Reason)
		}
	}
	for _, c := range l.standbys {
		if l.inHand(c) && c.State == pb.InstanceState_INSTANCE_STATE_FAILED { // DOWN may be a restart with the model
			return fmt.Sprintf("%s was told to load the model and is %s", c.NodeID, said(c))
		}
	}
	why := "%s failed during the bake time and is %s"
	if l.InStep >= l.bake() {
		if l.Unserved < failoverTime {
			return ""
		}
		why = "no primary is serving, and %s is %s"
	}
	for _, c := range l.Instances {
		passed := Instance(l.Rollout, c.NodeID).GetState() == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_PASSED
		died := c.State == pb.InstanceState_INSTANCE_STATE_DOWN && slices.Contains(l.Died, c.NodeID)
		if passed && (c.State == pb.InstanceState_INSTANCE_STATE_FAILED || died) {
			return fmt.Sprintf(why, c.NodeID, said(c))
		}
	}
	return ""
}

// next is the step, if nothing speaks against going on.
func (l *look) next() Decision {
	for _, c := range l.standbys {
		if l.inHand(c) && ready(c) && c.ModelDigest == l.goal {
			return Decision{Step: Pass, Node: c.NodeID}
		}
	}
	if l.primary == nil {
		if d, some := l.rescue(); some {
			return d
		}
		return wait("the group has no serving primary that responds")
	}
	if !l.forth && l.primary.ModelDigest != l.goal {
		// Back to what is known to work first, if somebody has it still.
		if d := l.move(); d.Step == Switch {
			return d
		}
	}
	if left := l.baking(); left > 0 {
		return wait("baking for another %v", left.Round(time.Second))
	}
	d, some := l.standby()
	moved := l.primary.ModelDigest == l.goal
	switch {
	case !some && moved:
		return Decision{Step: End}
	case !some:
		d = l.move()
	}
	if d.Step == Wait && !moved {
		if more, some := l.rescue(); some {
			return more
		}
	}
	return d
}

// baking is how long what was done last has still to hold.
func (l *look) baking() time.Duration {
	moved := l.primary.ModelDigest == l.goal
	if !l.forth || !moved && l.blueGreen() {
		return 0
	}
	since := l.InStep
	if moved {
		since = min(since, l.InEpoch)
	} else if !slices.ContainsFunc(l.Rollout.GetInstances(), func(i *pb.RolloutInstance) bool {
		return i.GetState() == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_PASSED
	}) {
		return 0 // nothing was done yet
	}
	return l.bake() - since
}

// BakeLeft is how long what was changed last has still to hold before the rollout goes on, 0 if
// nothing bakes. It needs neither InPhase nor Traffic.
func BakeLeft(v View) time.Duration {
	if !Active(v.Rollout) || v.Rollout.GetPaused() {
		return 0
	}
	l := lookAt(v)
	hands := 0
	for _, c := range l.standbys {
		if l.inHand(c) {
			hands++
		}
	}
	if l.primary == nil || hands >= l.limit() { // the time begins when what is in hand has passed
		return 0
	}
	return max(0, l.baking())
}

func (l *look) blueGreen() bool {
	return l.Rollout.GetPlan().GetStrategy() == pb.RolloutStrategy_ROLLOUT_STRATEGY_BLUE_GREEN
}

// standby is what is to be done about the standbys; false: nothing.
func (l *look) standby() (Decision, bool) {
	var (
		waiting, resting []election.Candidate
		hands, out       int
		busy, lost       string // why more cannot be in hand, or out
	)
	for _, c := range l.standbys {
		if !l.usable(c) && !c.OffSite { // a dead link to another site must not block the rollout
			out++
			lost = fmt.Sprintf("%s is %s", c.NodeID, said(c))
		}
		i := Instance(l.Rollout, c.NodeID)
		told := i.GetDesired().GetDigest() == l.goal
		switch {
		case !l.forth && gone(c) && !l.startedAnew(c):
			// Its node brings it there when it is back: it must not keep the others.
		case !l.forth && l.inHand(c) && gone(c):
			hands++
			busy = c.NodeID + " is restarting with the model"
		case l.inHand(c):
			hands++
			busy = because(c.NodeID+" is loading the model", c.Reason)
		case hot(c) && c.ModelDigest == l.goal, l.forth && gone(c):
			// Done, or left out: it gets what the group wants when it comes back.
		case told && i.GetState() == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_FAILED:
			resting = append(resting, c)
		case !told:
			waiting = append(waiting, c)
		default:
			hands++ // it passed and was started anew: its node brings it there again
			busy = because(c.NodeID+" is reloading the model", c.Reason)
		}
	}
	if len(waiting) == 0 && len(resting) > 0 && (hands == 0 || l.late()) {
		if l.InStep < l.pause() {
			return wait("retrying the model load on %s shortly", resting[0].NodeID), true
		}
		return Decision{Step: Take, Node: resting[0].NodeID}, true
	}
	if len(waiting) == 0 {
		return wait("%s", busy), hands > 0
	}
	// First who is missed least.
	c := slices.MinFunc(waiting, func(a, b election.Candidate) int { return cmp.Compare(l.worth(a), l.worth(b)) })
	switch {
	case hands >= l.limit() && !l.late():
		return wait("%s", busy), true
	case l.forth && l.usable(c) && out >= l.limit():
		return wait("%s has to wait: %s", c.NodeID, lost), true
	}
	return Decision{Step: Take, Node: c.NodeID}, true
}

// limit is how many instances may be out at once.
func (l *look) limit() int {
	if l.blueGreen() && l.forth {
		return len(l.standbys)
	}
	return max(1, int(l.Rollout.GetPlan().GetMaxUnavailable()))
}

// inHand reports whether the instance is being brought to the goal.
func (l *look) inHand(c election.Candidate) bool {
	i := Instance(l.Rollout, c.NodeID)
	return i.GetState() == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING &&
		i.GetDesired().GetDigest() == l.goal
}

// usable reports whether the instance could take over now.
func (l *look) usable(c election.Candidate) bool {
	return hot(c) &&
		!l.inHand(c) &&
		slices.ContainsFunc(Moving(l.Rollout), func(m *pb.ModelRef) bool { return m.GetDigest() == c.ModelDigest })
}

// worth orders standbys by how much a failover would miss them.
func (l *look) worth(c election.Candidate) int {
	switch {
	case !l.usable(c):
		return 0
	case !ready(c):
		return 1
	}
	return 2
}

func ready(c election.Candidate) bool { return c.State == pb.InstanceState_INSTANCE_STATE_READY }

// hot reports whether the instance has its model in memory. One that sleeps is woken when it is to
// take over: servers fall asleep by themselves while they have nothing to do.
func hot(c election.Candidate) bool {
	return ready(c) || c.State == pb.InstanceState_INSTANCE_STATE_WARM
}

// gone reports whether there is nobody who could load anything now.
func gone(c election.Candidate) bool {
	switch c.State {
	case pb.InstanceState_INSTANCE_STATE_UNSPECIFIED, pb.InstanceState_INSTANCE_STATE_DOWN,
		pb.InstanceState_INSTANCE_STATE_FAILED:
		return true
	}
	return false
}

// because adds to a text why it is so, if that is known.
func because(text, why string) string {
	if why == "" {
		return text
	}
	return text + ": " + why
}

// said is the state of an instance for people.
func said(c election.Candidate) string {
	if c.State == pb.InstanceState_INSTANCE_STATE_UNSPECIFIED {
		return "not responding"
	}
	return because(strings.ToLower(strings.TrimPrefix(c.State.String(), "INSTANCE_STATE_")), c.Reason)
}
