// SPDX-License-Identifier: Apache-2.0

// Package reach moves Raft leadership to a node that can reach the model servers which the leader
// cannot, or that has a faster disk.
package reach

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/cluster/member"
	"github.com/hastate/hastate/internal/primary/coordinate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// reachInterval is how often a leader looks whether another should lead, reachTime how long the
	// others may take to answer.
	reachInterval = time.Second
	reachTime     = time.Second
	// reachRest is the time between two handovers of this node for that reason: links that come and
	// go would move leadership all the time.
	reachRest = time.Minute
	// reachLooks is how many looks in a row must show the same: a host that has died is missed by
	// one node sooner than by another.
	reachLooks = 5
)

// Monitor watches what the leader can reach.
type Monitor struct {
	NodeID  string
	Members *member.Membership
	// MembersOf asks another node for its view of the members.
	MembersOf func(ctx context.Context, node string) []*pb.Member
	// Coordinator is nil unless this node leads.
	Coordinator func() *coordinate.Coordinator
	Clock       clock.Clock
	Logger      *slog.Logger
}

// Run hands leadership over when a group has no primary, and another voter reaches an instance's
// node that this leader does not. With one link cut the leader keeps its majority, and nobody else
// would be elected. It outlives the term, which the handover ends.
func (r Monitor) Run(ctx context.Context) error {
	var (
		notBefore clock.Instant
		next      string
		looks     int
	)
	for retry.Sleep(ctx, clock.InAligned(reachInterval)) == nil {
		to := ""
		if c := r.Coordinator(); c != nil && r.Clock.Now() >= notBefore {
			to = r.whoReachesMore(ctx, c.Stranded())
		}
		if to != next {
			next, looks = to, 0
		}
		looks++
		if to != "" && looks >= reachLooks && r.letLead(ctx, to) {
			notBefore = r.Clock.Now().Add(reachRest)
		}
	}
	return nil
}

// letLead reports whether leadership was handed over. If not it may be tried again: Transfer rests
// after what has failed.
func (r Monitor) letLead(ctx context.Context, to string) bool {
	ctx, cancel := context.WithTimeout(ctx, member.DefaultTimeout)
	defer cancel()
	if _, err := r.Members.Transfer(ctx, to); err != nil {
		r.Logger.Debug("a group has no primary, and leadership could not be transferred yet", "to", to, "error", err)
		return false
	}
	r.Logger.Info("transferred leadership: "+
		"a group has no primary, and the new leader can reach an instance that this node cannot",
		"leader", to)
	return true
}

// whoReachesMore asks the other voters whom they reach, if one of the wanted nodes does not answer
// here. It is empty if nobody should lead in place of this node.
func (r Monitor) whoReachesMore(ctx context.Context, wanted []string) string {
	if len(wanted) == 0 {
		return ""
	}
	here := r.Members.Members()
	missing := func(m *pb.Member) bool { return !m.GetReachable() && slices.Contains(wanted, m.GetNodeId()) }
	if !slices.ContainsFunc(here, missing) {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, reachTime)
	defer cancel()
	var asking sync.WaitGroup
	answers := make([][]*pb.Member, len(here))
	for i, m := range here {
		if m.GetReachable() && m.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER && m.GetNodeId() != r.NodeID {
			asking.Go(func() { answers[i] = r.MembersOf(ctx, m.GetNodeId()) })
		}
	}
	asking.Wait()
	for i, there := range answers {
		if reachesMore(wanted, here, there) {
			return here[i].GetNodeId()
		}
	}
	return ""
}

// reachesMore reports whether a voter that knows the members as there should lead in place of the
// leader that knows them as here: it reaches all that the leader does, so that it has a majority
// and nobody loses by it, and one of the wanted nodes besides. So leadership never goes back while
// the network stays as it is.
func reachesMore(wanted []string, here, there []*pb.Member) bool {
	reached := make(map[string]bool, len(there))
	for _, m := range there {
		reached[m.GetNodeId()] = m.GetReachable()
	}
	more := false
	for _, m := range here {
		switch {
		case m.GetReachable() && !reached[m.GetNodeId()]:
			return false
		case !m.GetReachable() && reached[m.GetNodeId()] && slices.Contains(wanted, m.GetNodeId()):
			more = true
		}
	}
	return more
}
