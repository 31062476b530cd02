// SPDX-License-Identifier: Apache-2.0

package launch

import (
	"cmp"
	"context"
	"fmt"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// AwaitPrimary waits until the default group's primary serves under an epoch above the given one.
// It returns the primary's host and epoch.
func (c *Cluster) AwaitPrimary(ctx context.Context, above uint64) (*Host, uint64, error) {
	var primary client.Primary
	err := c.Await(ctx, fmt.Sprintf("a primary above epoch %d", above), func() (err error) {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		primary, err = c.Client.Primary(ctx, "")
		if err == nil && (!primary.Serving() || primary.Epoch <= above) {
			return fmt.Errorf("%q under epoch %d is %s", primary.NodeID, primary.Epoch, primary.Phase)
		}
		return err
	})
	if err != nil {
		return nil, 0, err
	}
	h, err := c.host(primary.NodeID)
	return h, primary.Epoch, err
}

// AwaitReady waits until at least count model servers are ready.
func (c *Cluster) AwaitReady(ctx context.Context, count int) error {
	return c.Await(ctx, "ready model servers", func() error {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		var groups *pb.ListGroupsResponse
		list := func(ctx context.Context, cc grpc.ClientConnInterface) (err error) {
			groups, err = pb.NewGroupServiceClient(cc).ListGroups(ctx, &pb.ListGroupsRequest{})
			return err
		}
		err := c.Client.Call(ctx, client.Repeatable, list)
		ready := CountReady(groups.GetInstances())
		if err == nil && ready < count {
			return fmt.Errorf("%d of %d are ready", ready, count)
		}
		return err
	})
}

// CountReady returns how many of the instances are ready.
func CountReady(instances []*pb.Instance) int {
	ready := 0
	for _, instance := range instances {
		if instance.GetState() == pb.InstanceState_INSTANCE_STATE_READY {
			ready++
		}
	}
	return ready
}

// SetPolicy changes the default group's policy.
func (c *Cluster) SetPolicy(ctx context.Context, change func(*pb.GroupPolicy)) error {
	return c.Client.Call(ctx, client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
		groups := pb.NewGroupServiceClient(cc)
		reply, err := groups.GetGroup(ctx, &pb.GetGroupRequest{})
		if err != nil {
			return err
		}
		policy := cmp.Or(reply.GetGroup().GetPolicy(), &pb.GroupPolicy{})
		change(policy)
		_, err = groups.Configure(ctx, &pb.ConfigureRequest{Policy: policy})
		return err
	})
}

// Switchover moves the default group's primary to another host.
func (c *Cluster) Switchover(ctx context.Context, reason string) error {
	return c.Client.Call(ctx, client.Once, func(ctx context.Context, cc grpc.ClientConnInterface) error {
		_, err := pb.NewGroupServiceClient(cc).Switchover(ctx, &pb.SwitchoverRequest{Reason: reason})
		return err
	})
}
