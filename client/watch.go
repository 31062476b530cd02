// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// WatchGroups calls on with the state of the groups (none: all) after a
// revision (0: the current state first) and then with every change and
// heartbeat, one after the other. It goes on at another node when one fails or
// falls silent, where it left off; if that is no longer kept, it begins anew with
// the current state, and tells which groups were deleted meanwhile. It returns the
// error of on, or why ctx ended.
func (c *Client) WatchGroups(
	ctx context.Context,
	groups []string,
	after uint64,
	on func(*pb.WatchResponse) error,
) error {
	ctx, cancel := c.bind(ctx)
	defer cancel()
	told := toldGroups{groups: make(map[string]*pb.Group)}
	return c.watchGroups(ctx, groups, after, func(resp *pb.WatchResponse) error { return told.pass(resp, on) })
}

func (c *Client) watchGroups(
	ctx context.Context,
	groups []string,
	after uint64,
	on func(*pb.WatchResponse) error,
) error {
	return c.follow(ctx, "groups", func(ctx context.Context, cc grpc.ClientConnInterface, g *guard) error {
		return watchAt(ctx, cc, g, groups, &after, on)
	})
}

// watchAt watches groups at one node, after a revision that it moves on.
func watchAt(
	ctx context.Context,
	cc grpc.ClientConnInterface,
	g *guard,
	groups []string,
	after *uint64,
	on func(*pb.WatchResponse) error,
) error {
	stream, err := pb.NewGroupServiceClient(cc).Watch(ctx, &pb.WatchRequest{Groups: groups, AfterRevision: *after})
	if err != nil {
		return err
	}
	for {
		var resp *pb.WatchResponse
		err := g.recv(func() (err error) {
			resp, err = stream.Recv()
			return err
		})
		if errors.Is(hastate.FromStatus(err), hastate.ErrCompacted) {
			*after = 0
		}
		if err != nil {
			return err
		}
		if err := on(resp); err != nil {
			return stopError{err}
		}
		if resp.GetRevision() == 0 && resp.GetGroup() != nil {
			*after = 0 // part of the current state, which is newer than the changes that a resumed watch would get
		}
		*after = max(*after, resp.GetRevision())
	}
}

// WatchPrimary sends the primary of a group: as it is now, and then on every change, vacancy and
// promotion included (see Primary.Serving). A group that the cluster does not know is vacant. An
// older epoch is never sent after a newer one. A slow reader gets only the newest. The channel is
// closed when ctx ends, when the client is closed, or when all endpoints refuse the watch before it
// has begun (which is logged).
func (c *Client) WatchPrimary(ctx context.Context, group string) (<-chan Primary, error) {
	group, err := checkGroup(group)
	if err != nil {
		return nil, fmt.Errorf("watch primary: %w", err)
	}
	out := make(chan Primary, 1)
	err = c.spawn(func() {
		defer close(out)
		err := c.followPrimary(ctx, group, func(p Primary) { replace(out, p) })
		if err != nil && ctx.Err() == nil && c.ctx.Err() == nil {
			c.log.Error("watch of the primary stopped", "group", group, "error", err)
		}
	})
	if err != nil {
		return nil, fmt.Errorf("watch primary: %w", err)
	}
	return out, nil
}

// replace puts p into a channel of capacity 1 that nobody else sends to, in place
// of what was not read.
func replace(out chan Primary, p Primary) {
	for {
		select {
		case out <- p:
			return
		default:
		}
		select {
		case <-out:
		default:
		}
	}
}

// followPrimary calls on with the primary and each change of it.
func (c *Client) followPrimary(ctx context.Context, group string, on func(Primary)) error {
	ctx, cancel := c.bind(ctx)
	defer cancel()
	var sent *Primary
	var there uint64 // the newest revision at which the group was there
	see := func(p *pb.Primary) {
		got := fromProto(p)
		newest := c.observe(got, 0)
		if sent != nil && newest.equal(*sent) {
			return
		}
		sent = &newest
		on(newest)
	}
	return c.watchGroups(ctx, []string{group}, 0, func(resp *pb.WatchResponse) error {
		found := false
		for _, p := range append(resp.GetPrimaries(), resp.GetPrimary()) {
			if p.GetGroup() == group {
				see(p)
				found = true
			}
		}
		switch {
		case found:
			there = max(there, resp.GetRevision(), resp.GetGroup().GetRevision())
		case !resp.GetHeartbeat():
		case sent == nil: // there is no such group, or not yet
			sent = &Primary{Group: group, Phase: pb.GroupPhase_GROUP_PHASE_VACANT}
			on(*sent)
		case resp.GetRevision() > there && sent.NodeID != "":
			// It was deleted while the watch was cut off. A node that is behind does not get past
			// there. Only the reader is told: the next heartbeat may correct it.
			sent = &Primary{Group: group, Epoch: sent.Epoch, Phase: pb.GroupPhase_GROUP_PHASE_VACANT}
			on(*sent)
		}
		return nil
	})
}
