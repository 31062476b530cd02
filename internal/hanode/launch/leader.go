// SPDX-License-Identifier: Apache-2.0

package launch

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Leader asks all hosts except the given ones. It fails unless they agree that one of them leads.
func (c *Cluster) Leader(ctx context.Context, except ...*Host) (*Host, error) {
	var leader *Host
	var named []string
	for _, h := range c.Others(except...) {
		status, err := c.Status(ctx, h)
		if err != nil {
			return nil, fmt.Errorf("ask %s: %w", h.ID, err)
		}
		named = append(named, status.GetLeaderId())
		if status.GetRaftState() == "Leader" {
			leader = h
		}
	}
	if leader == nil || slices.ContainsFunc(named, func(id string) bool { return id != leader.ID }) {
		return nil, fmt.Errorf("the nodes name the leaders %q", named)
	}
	return leader, nil
}

// AwaitLeader waits until Leader succeeds.
func (c *Cluster) AwaitLeader(ctx context.Context, except ...*Host) (leader *Host, err error) {
	err = c.Await(ctx, "a leader", func() (err error) {
		leader, err = c.Leader(ctx, except...)
		return err
	})
	return leader, err
}

// MoveLeader transfers leadership until one of the given hosts has it.
func (c *Cluster) MoveLeader(ctx context.Context, to ...*Host) error {
	return c.Await(ctx, "the transfer of leadership", func() error {
		leader, err := c.Leader(ctx)
		if err != nil || slices.Contains(to, leader) {
			return err
		}
		request := &pb.TransferLeadershipRequest{To: to[0].ID}
		err = c.Client.Call(ctx, client.Once, func(ctx context.Context, cc grpc.ClientConnInterface) error {
			_, err := pb.NewClusterServiceClient(cc).TransferLeadership(ctx, request)
			return err
		})
		return errors.Join(fmt.Errorf("%s is the leader", leader.ID), err)
	})
}
