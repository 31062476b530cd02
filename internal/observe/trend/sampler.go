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

// maxDelay is how late a sample may be taken.
const maxDelay = 2 * time.Second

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

// Run takes samples until ctx ends. All voters take them at the same clock times.
func (s Sampler) Run(ctx context.Context) error {
	changes := &problemLog{logger: s.Logger}
	due := time.Now().Add(firstDelay)
	for retry.Sleep(ctx, time.Until(due)) == nil {
		// A node that was frozen misses all others, until it hears from them again.
		if time.Since(due) < maxDelay {
			if status := s.sample(ctx); status != nil {
				changes.update(status)
			}
		}
		due = time.Now().Add(firstDelay).Truncate(Interval).Add(Interval)
	}
	return nil
}

func (s Sampler) voters() []*pb.Member {
	return slices.DeleteFunc(slices.Clone(s.Members()), func(m *pb.Member) bool {
		return m.GetRole() != pb.MemberRole_MEMBER_ROLE_VOTER
	})
}

// sample records the status and returns it, or returns nil.
func (s Sampler) sample(ctx context.Context) *pb.StatusResponse {
	if !slices.ContainsFunc(s.voters(), func(m *pb.Member) bool { return m.GetNodeId() == s.NodeID }) {
		s.Record.clear()
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, Interval)
	defer cancel()
	status, err := s.Status(ctx)
	if err != nil {
		return nil // the plots show a gap
	}
	s.Record.add(status, time.Now(), func(group string) *pb.GetTrendResponse { return s.Merged(ctx, group) })
	return status
}
