// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// maxFresh bounds the groups whose cache a client keeps fresh by a watch. The
	// others are asked for again when the lease that was last heard of has run out.
	maxFresh = 64
	// freshIdle is how long after its last use the cache of a group is kept fresh.
	freshIdle = 30 * time.Second
)

// groupCache is what is known of one group. Client.mu guards it.
type groupCache struct {
	newest Primary
	// until is when newest may no longer be used unasked, on Client.now. Only the
	// answer to a question extends it: how old a message of a stream is cannot be
	// known.
	until time.Duration
	// asking is the question under way, nil if none.
	asking *question
	// watched: a watch corrects newest, or the cluster has refused one for good.
	watched bool
	// used is when the cache was last asked, on Client.now.
	used time.Duration
}

// question is shared by all who ask for the same group at the same time.
type question struct {
	done chan struct{} // closed by the asker after the fields below are set
	p    Primary
	err  error
}

// cachedOrAsk returns the cached primary, or the question under way, which it
// begins if there is none.
func (c *Client) cachedOrAsk(group string) (Primary, *question, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return Primary{}, nil, hastate.ErrClosed
	}
	g := c.groups[group]
	if g == nil {
		g = &groupCache{}
		c.remember(group, g)
	}
	if at := c.now(); g.newest.Serving() && at < g.until {
		g.used = at
		c.keepFresh(group, g)
		return g.newest, nil, nil
	}
	if g.asking == nil {
		q := &question{done: make(chan struct{})}
		g.asking = q
		c.wg.Go(func() {
			q.p, q.err = c.ask(group)
			c.mu.Lock()
			g.asking = nil
			c.mu.Unlock()
			close(q.done)
		})
	}
	return Primary{}, g.asking, nil
}

// remember adds a group. Names that no cluster has do not fill the memory: at
// the limit of groups an idle one is forgotten. c.mu is held.
func (c *Client) remember(group string, g *groupCache) {
	if len(c.groups) >= hastate.MaxGroups {
		for name, old := range c.groups {
			if old.asking == nil && !old.watched {
				delete(c.groups, name)
				break
			}
		}
	}
	c.groups[group] = g
}

// keepFresh watches a group whose cache is in use: valid until its lease ends does
// not mean that a primary still serves. The watch ends when the cache is no longer
// asked. c.mu is held.
func (c *Client) keepFresh(group string, g *groupCache) {
	if g.watched || c.fresh >= maxFresh {
		return
	}
	g.watched = true
	c.fresh++
	c.wg.Go(func() {
		var after uint64
		err := c.follow(c.ctx, "primary", func(ctx context.Context, cc grpc.ClientConnInterface, silence *guard) error {
			if c.unused(g) { // else a cluster that is gone would be looked for for ever
				return stopError{errUnused}
			}
			return watchAt(ctx, cc, silence, []string{group}, &after, func(resp *pb.WatchResponse) error {
				return c.refresh(g, group, resp)
			})
		})
		if !errors.Is(err, errUnused) {
			return // refused for good, or the client is closed
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		g.watched = false
		c.fresh--
	})
}

// refresh takes in what a watch says of a group, or ends it.
func (c *Client) refresh(g *groupCache, group string, resp *pb.WatchResponse) error {
	for _, p := range append(resp.GetPrimaries(), resp.GetPrimary()) {
		if p.GetGroup() == group {
			c.observe(fromProto(p), 0)
		}
	}
	if c.unused(g) {
		return errUnused
	}
	return nil
}

func (c *Client) unused(g *groupCache) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now()-g.used > freshIdle
}

// errUnused ends the watch of a cache that nobody asks.
var errUnused = errors.New("the primary cache is idle")

// observe takes in what a node said and returns the newest that is known. What is
// older than that is dropped.
func (c *Client) observe(p Primary, until time.Duration) Primary {
	c.mu.Lock()
	defer c.mu.Unlock()
	g := c.groups[p.Group]
	if g == nil {
		g = &groupCache{}
		c.remember(p.Group, g)
	}
	switch {
	case p.before(g.newest):
		c.log.Debug("dropped a stale primary", "group", p.Group, "epoch", p.Epoch, "newest_epoch", g.newest.Epoch)
	case g.newest.before(p):
		g.newest = p
		g.until = until
	default:
		g.newest = p
		g.until = max(g.until, until)
	}
	return g.newest
}
