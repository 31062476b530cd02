// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Primary is who serves a group.
type Primary struct {
	Group string
	// NodeID is the node beside the primary; empty if the group is vacant.
	NodeID string
	// Address is where clients reach the primary.
	Address string
	// Epoch is the fencing token; it only grows. A vacant group has that of its
	// last primary.
	Epoch uint64
	Phase pb.GroupPhase
	// Model that it serves, nil if it says none.
	Model *pb.ModelRef
	// Unconfirmed is set by WatchPrimary when the lease has run out, or no node has confirmed it for
	// three leases. NodeID is then empty and Serving is false. Address, Epoch and Model are those
	// of the last primary, which may still be running.
	Unconfirmed bool
}

// Serving says that requests can be sent to the primary.
func (p Primary) Serving() bool {
	return p.NodeID != "" && p.Phase == pb.GroupPhase_GROUP_PHASE_SERVING
}

// before says that p is older than o: of an older epoch, or of an earlier phase
// of the same epoch. An epoch goes through granted, serving and vacant, and
// never back.
func (p Primary) before(o Primary) bool {
	if p.Epoch != o.Epoch {
		return p.Epoch < o.Epoch
	}
	return stage(p.Phase) < stage(o.Phase)
}

func stage(phase pb.GroupPhase) int {
	switch phase {
	case pb.GroupPhase_GROUP_PHASE_GRANTED:
		return 1
	case pb.GroupPhase_GROUP_PHASE_SERVING:
		return 2
	case pb.GroupPhase_GROUP_PHASE_VACANT:
		return 3
	}
	return 0
}

func (p Primary) equal(o Primary) bool {
	return p.Group == o.Group && p.NodeID == o.NodeID && p.Address == o.Address &&
		p.Epoch == o.Epoch && p.Phase == o.Phase && p.Unconfirmed == o.Unconfirmed && proto.Equal(p.Model, o.Model)
}

func fromProto(p *pb.Primary) Primary {
	return Primary{
		Group: p.GetGroup(), NodeID: p.GetNodeId(), Address: p.GetAddress(),
		Epoch: p.GetEpoch(), Phase: p.GetPhase(), Model: p.GetModel(),
	}
}

// Primary returns who serves a group. The answer comes from the cache while it
// is valid, else from the cluster. A group that is asked for again and again is
// watched meanwhile, so that the cache hears of a failover at once and not when
// the lease of the former primary would have run out. ErrNoPrimary if nobody
// serves now, hastate.ErrNotFound if there is no such group.
func (c *Client) Primary(ctx context.Context, group string) (Primary, error) {
	group, err := checkGroup(group)
	if err != nil {
		return Primary{}, fmt.Errorf("get primary: %w", err)
	}
	ctx, cancel := c.within(ctx)
	defer cancel()
	p, err := c.cachedOrAnswer(ctx, group)
	if err != nil {
		return Primary{}, fmt.Errorf("get primary of group %q: %w", group, err)
	}
	if !p.Serving() {
		return p, noPrimary(p)
	}
	return p, nil
}

// cachedOrAnswer returns the cached primary, or waits for the answer to the question under way.
// That may have begun long ago, and has a deadline of its own: the next one follows it, for as
// long as ctx has.
func (c *Client) cachedOrAnswer(ctx context.Context, group string) (Primary, error) {
	for {
		p, q, err := c.cachedOrAsk(group)
		if q == nil {
			return p, err
		}
		select {
		case <-q.done:
		case <-ctx.Done():
			return Primary{}, context.Cause(ctx)
		}
		if !errors.Is(q.err, context.DeadlineExceeded) || ctx.Err() != nil {
			return q.p, q.err
		}
	}
}

func noPrimary(p Primary) error {
	if p.NodeID != "" {
		return fmt.Errorf("group %q: %w: node %q is being promoted", p.Group, ErrNoPrimary, p.NodeID)
	}
	if p.Phase == pb.GroupPhase_GROUP_PHASE_SERVING {
		return fmt.Errorf("group %q: %w: the lease of the last primary has expired", p.Group, ErrNoPrimary)
	}
	return fmt.Errorf("group %q: %w: the group is vacant", p.Group, ErrNoPrimary)
}

// ask asks the cluster for a primary.
func (c *Client) ask(group string) (Primary, error) {
	ctx, cancel := context.WithTimeout(c.ctx, DefaultTimeout)
	defer cancel()
	var found Primary
	err := c.call(ctx, Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
		sent := c.now()
		resp, err := pb.NewGroupServiceClient(cc).GetPrimary(ctx, &pb.GetPrimaryRequest{Group: group})
		if err != nil {
			return err
		}
		got := fromProto(resp.GetPrimary())
		got.Group = group
		newest := c.observe(got, sent+time.Duration(resp.GetPrimary().GetValidForMs())*time.Millisecond)
		if got.before(newest) {
			return status.Errorf(codes.Unavailable, "node %q is behind: it knows epoch %d, the newest is %d",
				resp.GetHeader().GetNodeId(), got.Epoch, newest.Epoch)
		}
		found = got
		return nil
	})
	return found, err
}
