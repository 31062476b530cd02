// SPDX-License-Identifier: Apache-2.0

package election

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Candidate is how one instance stands when the leader looks for a primary. A
// node has at most one instance in a group: NodeID is unique among candidates.
type Candidate struct {
	NodeID      string
	State       pb.InstanceState
	ModelDigest string
	// AppliedIndex is how far the node beside it has applied the log.
	AppliedIndex uint64
	// Load is requests in flight and queued.
	Load      uint32
	Tags      *pb.InstanceTags
	Unwilling bool
	// UnwillingReason is why it is Unwilling; empty if its node does not say.
	UnwillingReason string
	// Reason is what the node says about State, for people.
	Reason string
	// AilingSince is when the trouble began over which the node gives up its lease, 0 if it does
	// not. For the history.
	AilingSince clock.Instant
	// RunsSince is when the node was started.
	RunsSince clock.Instant
	// StandbyMode is "sleep" or "cold", or empty for a hot standby.
	StandbyMode string
	// Waking is set while a suspended standby is being woken.
	Waking bool
	// WarmedAgo is how long ago a gate last warmed its prefix cache, or 0 if it is not warmed.
	WarmedAgo time.Duration
	// OffSite is set if its node is a replica in a zone without voters.
	OffSite bool
	// Impaired is why it would not serve clients although it may be ready, or empty.
	Impaired string
	// FailedBefore is set if it failed nearly all requests as a primary and has not recovered
	// since.
	FailedBefore bool
	// HasServed is set if it has served requests in the current epoch.
	HasServed bool
}

// Suspended reports whether the candidate is a standby that its node has put to sleep or stopped.
func (c Candidate) Suspended() bool {
	return c.StandbyMode != "" && c.State == pb.InstanceState_INSTANCE_STATE_WARM
}

// readiness refines heat: a stopped server takes longer to serve than any that runs.
func (c Candidate) readiness() int {
	if c.Suspended() && c.StandbyMode == "cold" {
		return 0
	}
	return heat(c.State)
}

// WhyUnwilling explains a candidate that is Unwilling.
func (c Candidate) WhyUnwilling() string {
	return cmp.Or(c.UnwillingReason, "the node is stopping, or backs off after a failed promotion")
}

// Preference is what the group asks of a candidate.
type Preference struct {
	// DesiredDigest: only instances with this model; empty: any, none is preferred.
	DesiredDigest string
	// OtherDigests will do as well while a rollout moves the group from one to another;
	// the desired one is preferred.
	OtherDigests []string
	// NewestIndex is the newest applied index known.
	NewestIndex uint64
	// MaxLag is how far a candidate may be behind NewestIndex. 0 means no limit.
	MaxLag uint64
	// Failed is the node whose instance had the group last and has failed: started anew, it comes
	// after those that can do as well. Empty: none.
	Failed string
	Zone   string
	// Only restricts the choice to one node, also if it is tagged no-failover: it
	// was named. Empty: all.
	Only string
	// Force also takes instances that have another model, are too far behind, are
	// tagged no-failover or are unwilling, if nothing better is there.
	Force bool
	// AllowOffSite also takes off-site instances, after equally ready ones at the main site.
	// Without it, they must be named by Only.
	AllowOffSite bool
	// LastResort also takes impaired instances, after all others. It is for a group without a
	// primary.
	LastResort bool
}

// OffSiteReason is the Refusal.Reason of an off-site instance.
const OffSiteReason = "the instance is off-site: " +
	"name it with --to, or allow it with 'hactl group set --off-site-failover'"

// Refusal says why a candidate was left out.
type Refusal struct {
	NodeID string
	Reason string
}

// heat orders states by how soon an instance can serve; 0 cannot be made to.
func heat(s pb.InstanceState) int {
	switch s {
	case pb.InstanceState_INSTANCE_STATE_READY:
		return 3
	case pb.InstanceState_INSTANCE_STATE_WARM:
		return 2
	case pb.InstanceState_INSTANCE_STATE_LIVE:
		return 1
	}
	return 0
}

// Rank returns the eligible candidates, best first, and why each other one is
// not eligible. The order of the argument does not matter.
func Rank(candidates []Candidate, p Preference) ([]Candidate, []Refusal) {
	var eligible []Candidate
	var refused []Refusal
	for _, c := range candidates {
		if why := refusal(c, p); why != "" {
			refused = append(refused, Refusal{NodeID: c.NodeID, Reason: why})
			continue
		}
		eligible = append(eligible, c)
	}
	slices.SortFunc(eligible, func(a, b Candidate) int { return compare(a, b, p) })
	slices.SortFunc(refused, func(a, b Refusal) int { return cmp.Compare(a.NodeID, b.NodeID) })
	return eligible, refused
}

// PutLast puts a node behind the others. If it can serve at once it stays before those that have to
// be made ready first: nobody would serve meanwhile. It may change ranked.
func PutLast(ranked []Candidate, node string) []Candidate {
	i := slices.IndexFunc(ranked, func(c Candidate) bool { return c.NodeID == node })
	if i < 0 {
		return ranked
	}
	last := ranked[i]
	ranked = slices.Delete(ranked, i, i+1)
	cold := slices.IndexFunc(ranked, func(c Candidate) bool {
		return c.State != pb.InstanceState_INSTANCE_STATE_READY || c.Impaired != ""
	})
	if cold < 0 || last.State != pb.InstanceState_INSTANCE_STATE_READY || last.Unwilling {
		return append(ranked, last)
	}
	return slices.Insert(ranked, cold, last)
}

// ReadyBefore returns those of the ranked that are ready and come before a node: it is not worth
// waiting until that is ready, too.
func ReadyBefore(ranked []Candidate, node string) []Candidate {
	var better []Candidate
	for _, c := range ranked {
		if c.NodeID == node {
			break
		}
		if c.State == pb.InstanceState_INSTANCE_STATE_READY {
			better = append(better, c)
		}
	}
	return better
}

// NotServed returns who was granted a group since somebody last served it, and did not get to.
// history is that of the group, the newest first.
func NotServed(history []*pb.Transition) []string {
	var nodes []string
	for _, t := range history {
		switch t.GetOutcome() {
		case pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING:
			return nodes
		case pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED:
			nodes = append(nodes, t.GetTo())
		}
	}
	return nodes
}

func refusal(c Candidate, p Preference) string {
	switch {
	case p.Only != "" && c.NodeID != p.Only:
		return "another node was requested"
	case c.OffSite && !p.AllowOffSite && p.Only == "":
		return OffSiteReason
	case heat(c.State) == 0 && c.Reason == "":
		return "the instance is " + stateName(c.State)
	case heat(c.State) == 0:
		return fmt.Sprintf("the instance is %s: %s", stateName(c.State), c.Reason)
	case !p.wantsModel(c) && !slices.Contains(p.OtherDigests, c.ModelDigest) && !p.Force:
		return fmt.Sprintf("the instance has model %q, the group wants %q: "+
			"load that model, or change it with 'hactl group set --model'",
			c.ModelDigest, p.DesiredDigest)
	case p.lags(c) && !p.Force:
		return fmt.Sprintf("the node is %d entries behind, %d are allowed: "+
			"check its disk and network, or raise 'hactl group set --max-lag'",
			p.NewestIndex-c.AppliedIndex, p.MaxLag)
	case c.Unwilling && !p.Force:
		return c.WhyUnwilling()
	case c.Impaired != "" && p.Only == "" && !p.Force && !p.LastResort:
		return c.Impaired
	case c.Tags.GetNoFailover() && p.Only == "" && !p.Force:
		return "the instance is tagged no-failover: restart its node without --no-failover, or name it with --to"
	}
	return ""
}

// wantsModel reports whether the candidate has the model that is preferred.
func (p Preference) wantsModel(c Candidate) bool {
	return p.DesiredDigest == "" || c.ModelDigest == p.DesiredDigest
}

// lags reports whether the candidate is too far behind.
func (p Preference) lags(c Candidate) bool {
	return p.MaxLag > 0 && c.AppliedIndex < p.NewestIndex && p.NewestIndex-c.AppliedIndex > p.MaxLag
}

// compare orders two candidates, the better first. It is 0 only for the same node.
func compare(a, b Candidate, p Preference) int {
	yes := func(ok bool) int {
		if ok {
			return 0
		}
		return 1
	}
	return cmp.Or(
		cmp.Compare(yes(!a.Tags.GetNoFailover()), yes(!b.Tags.GetNoFailover())),
		cmp.Compare(yes(!a.Unwilling), yes(!b.Unwilling)),
		cmp.Compare(yes(a.Impaired == ""), yes(b.Impaired == "")),
		cmp.Compare(b.readiness(), a.readiness()),
		cmp.Compare(yes(!a.OffSite), yes(!b.OffSite)),
		cmp.Compare(yes(p.wantsModel(a)), yes(p.wantsModel(b))),
		cmp.Compare(yes(!p.lags(a)), yes(!p.lags(b))),
		cmp.Compare(yes(a.Waking), yes(b.Waking)),
		cmp.Compare(yes(a.NodeID != p.Failed), yes(b.NodeID != p.Failed)),
		cmp.Compare(yes(!a.FailedBefore), yes(!b.FailedBefore)),
		cmp.Compare(b.Tags.GetPriority(), a.Tags.GetPriority()),
		cmp.Compare(yes(p.Zone != "" && a.Tags.GetZone() == p.Zone), yes(p.Zone != "" && b.Tags.GetZone() == p.Zone)),
		cmp.Compare(yes(a.StandbyMode == ""), yes(b.StandbyMode == "")),
		// Before load, which warming causes.
		cmp.Compare(cmp.Or(a.WarmedAgo, math.MaxInt64), cmp.Or(b.WarmedAgo, math.MaxInt64)),
		cmp.Compare(a.Load, b.Load),
		cmp.Compare(a.NodeID, b.NodeID),
	)
}

func stateName(s pb.InstanceState) string {
	return strings.ToLower(strings.TrimPrefix(s.String(), "INSTANCE_STATE_"))
}
