// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/internal/testutil/chaos/rig"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// failsafeFaults keep renewals from committing while the primary's node runs.
func failsafeFaults() []fault {
	return []fault{
		{
			kind:   "stall-all",
			family: "disk",
			weight: 2,
			alone:  true,
			what:   "log writes hang on all nodes for seven leases: no primary moves",
			inject: func(ctx context.Context, s *stage, d *draw) (broken, error) {
				_, err := impairDisks(ctx, d, stallLog, resumeLog, s.members...)
				return broken{what: "log writes hang on all nodes", spared: s.groups}, err
			},
		},
		{
			kind:   "stall-leading-primary",
			family: "disk",
			weight: 1,
			alone:  true,
			what:   "log writes hang on a primary that is also the leader",
			inject: func(ctx context.Context, s *stage, d *draw) (broken, error) {
				h := s.primary(ctx, d.group(s))
				if err := s.makeLeader(ctx, h); err != nil {
					return broken{}, err
				}
				_, err := impairDisks(ctx, d, stallLog, resumeLog, h)
				return broken{what: "log writes hang on the primary and leader " + h.NodeID()}, err
			},
		},
		{
			kind:   "cut-primary-leader",
			family: "network",
			weight: 1,
			alone:  true,
			what:   "only the link between a primary and the leader is cut",
			inject: func(ctx context.Context, s *stage, d *draw) (broken, error) {
				h := s.primary(ctx, d.group(s))
				leader := d.other(s, h)
				if err := s.makeLeader(ctx, leader); err != nil || h == nil {
					return broken{}, errors.Join(err, errNobody)
				}
				ends := []int{h.Index(), leader.Index()}
				b := broken{
					what: "cut between the primary " + h.NodeID() + " and the leader " + leader.NodeID(),
					hold: 4 * d.lease,
				}
				return b, s.between(ends, ends, rig.Policy{Cut: true})
			},
		},
	}
}

const stallLog, resumeLog = `{"stall_log":true}`, `{"stall_log":false}`

func (s *stage) makeLeader(ctx context.Context, h *rig.Host) error {
	if h == nil {
		return errNobody
	}
	if s.leader(ctx) == h {
		return nil
	}
	return s.order(ctx, 5*time.Second, func(ctx context.Context, cc grpc.ClientConnInterface) error {
		_, err := pb.NewClusterServiceClient(cc).TransferLeadership(ctx, &pb.TransferLeadershipRequest{To: h.NodeID()})
		return err
	})
}
