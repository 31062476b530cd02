// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"errors"
	"fmt"
	"time"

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
	return c.follow(ctx, "groups", func(ctx context.Context, cc grpc.ClientConnInterface, g *guard) error {
		return watchAt(ctx, cc, g, groups, &after, func(resp *pb.WatchResponse) error { return told.pass(resp, on) })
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
//
// A primary that no node confirms for three leases is withdrawn: see Primary.Unconfirmed. So a
// watch can lag behind a failover. A program that must be the only primary uses package server.
func (c *Client) WatchPrimary(ctx context.Context, group string) (<-chan Primary, error) {
	group, err := checkGroup(group)
	if err != nil {
		return nil, fmt.Errorf("watch primary: %w", err)
	}
	out := make(chan Primary, 1)
	err = c.spawn(func() {
		feed := &primaryFeed{out: out}
		defer feed.close()
		err := c.followPrimary(ctx, group, feed.confirm)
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

// followPrimary calls on with the primary whenever it changes or a node confirms it.
func (c *Client) followPrimary(ctx context.Context, group string, on func(p Primary, lease time.Duration)) error {
	ctx, cancel := c.bind(ctx)
	defer cancel()
	watch := &primaryWatch{client: c, group: group, on: on, lease: minLease}
	var after uint64
	return c.follow(ctx, "groups", func(ctx context.Context, cc grpc.ClientConnInterface, g *guard) error {
		return watchAt(ctx, cc, g, []string{group}, &after, func(resp *pb.WatchResponse) error {
			if watch.handle(resp) {
				// A lease has several heartbeats. Leave a silent node while another can still confirm.
				g.limit = min(g.limit, watch.lease)
			}
			return nil
		})
	})
}

// primaryWatch finds a group's primary in the messages of a watch.
type primaryWatch struct {
	client *Client
	group  string
	on     func(p Primary, lease time.Duration)
	lease  time.Duration
	// sent is what on got last, or nil.
	sent *Primary
	// existedAt is the newest revision at which the group existed.
	existedAt uint64
}

// handle takes one message, and reports whether the group has a holder.
func (w *primaryWatch) handle(resp *pb.WatchResponse) (held bool) {
	if ttl := resp.GetGroup().GetTtlMs(); ttl != 0 {
		w.lease = max(minLease, time.Duration(ttl)*time.Millisecond)
	}
	for _, p := range append(resp.GetPrimaries(), resp.GetPrimary()) {
		if p.GetGroup() != w.group {
			continue
		}
		w.existedAt = max(w.existedAt, resp.GetRevision(), resp.GetGroup().GetRevision())
		w.lease = max(w.lease, time.Duration(p.GetValidForMs())*time.Millisecond)
		got := fromProto(p)
		newest := w.client.observe(got, 0)
		changed := w.sent == nil || !newest.equal(*w.sent)
		if changed || !got.before(newest) { // a node that is behind confirms nothing
			w.send(newest)
		}
		return newest.NodeID != ""
	}

	switch {
	case !resp.GetHeartbeat():
	case w.sent == nil: // there is no such group, or not yet
		w.send(Primary{Group: w.group, Phase: pb.GroupPhase_GROUP_PHASE_VACANT})
	case resp.GetRevision() > w.existedAt:
		// It was deleted while the watch was cut off. A node that is behind does not get past
		// existedAt. Only the reader is told: the next heartbeat may correct it.
		w.send(Primary{Group: w.group, Epoch: w.sent.Epoch, Phase: pb.GroupPhase_GROUP_PHASE_VACANT})
	}
	return false
}

func (w *primaryWatch) send(p Primary) {
	w.sent = &p
	w.on(p, w.lease)
}
