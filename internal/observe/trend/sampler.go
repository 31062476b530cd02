// SPDX-License-Identifier: Apache-2.0

package trend

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// firstDelay lets a node that has just started hear from the others. It is short, so that the node
// has their records before a rolling restart reaches them all.
const firstDelay = 3 * time.Second

// Sampler fills a Record while its node is a voter. A replica's work must not grow with the cluster.
// All fields are required.
type Sampler struct {
	NodeID  string
	Record  *Record
	Members func() []*pb.Member
	// Status returns the status of the whole cluster.
	Status func(context.Context) (*pb.StatusResponse, error)
	// Fetch returns another node's record of a group.
	Fetch func(ctx context.Context, nodeID, group string) (*pb.GetTrendResponse, error)
	// Logger gets a line when a problem begins and when it ends.
	Logger *slog.Logger
}

// Run takes samples until ctx ends.
func (s Sampler) Run(ctx context.Context) error {
	changes := &problemLog{logger: s.Logger}
	for delay := firstDelay; retry.Sleep(ctx, delay) == nil; delay = Interval {
		if status := s.sample(ctx); status != nil {
			changes.update(status)
		}
	}
	return nil
}

// sample records the status and returns it, or returns nil.
func (s Sampler) sample(ctx context.Context) *pb.StatusResponse {
	voters := slices.DeleteFunc(slices.Clone(s.Members()), func(m *pb.Member) bool {
		return m.GetRole() != pb.MemberRole_MEMBER_ROLE_VOTER
	})
	if !slices.ContainsFunc(voters, func(m *pb.Member) bool { return m.GetNodeId() == s.NodeID }) {
		s.Record.clear()
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, Interval)
	defer cancel()
	status, err := s.Status(ctx)
	if err != nil {
		return nil // the plots show a gap
	}
	s.Record.add(status, time.Now(), func(group string) *pb.GetTrendResponse { return s.longest(ctx, voters, group) })
	return status
}

// longest returns the longest record that another voter has of a group, or nil.
func (s Sampler) longest(ctx context.Context, voters []*pb.Member, group string) (best *pb.GetTrendResponse) {
	for _, voter := range voters {
		if voter.GetNodeId() == s.NodeID || !voter.GetReachable() {
			continue
		}
		theirs, err := s.Fetch(ctx, voter.GetNodeId(), group)
		if err == nil && len(theirs.GetSamples()) > len(best.GetSamples()) {
			best = theirs
		}
	}
	return best
}
