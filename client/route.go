// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"errors"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// shunMin is for how long a leader that could not be reached is not tried again;
	// it doubles up to shunMax.
	shunMin = 5 * time.Second
	shunMax = 5 * time.Minute
)

// errMoved ends a stream on which everything was answered: the next one goes to the
// leader.
var errMoved = errors.New("switching to the leader")

// route is where the writer's stream goes: to the leader that a node has named, unless
// that address is of no use from here, because of a firewall or another network, say.
// It is guarded by writer.mu.
type route struct {
	// at is where the present stream goes.
	at string
	// leader was named and has answered; empty if none has, or the last one failed.
	leader string
	// trying: one that was named is being asked.
	trying bool
	// shunned is an address that was of no use, until when, and for how long.
	shunned string
	until   time.Time
	shun    time.Duration
}

// wants reports whether an address that was named as the leader's is worth a try.
func (r *route) wants(leader string, now time.Time) bool {
	return leader != "" && leader != r.at && leader != r.leader && !r.trying &&
		(leader != r.shunned || now.After(r.until)) && checkEndpoint(leader) == nil
}

// failed notes that a stream to an address has broken. answered: it was of use before.
func (r *route) failed(address string, answered bool, now time.Time) {
	if address != r.leader {
		return
	}
	r.leader = ""
	if !answered {
		r.avoid(address, now)
	}
}

func (r *route) avoid(address string, now time.Time) {
	if r.shunned != address {
		r.shun = 0
	}
	r.shun = min(max(2*r.shun, shunMin), shunMax)
	r.shunned = address
	r.until = now.Add(r.shun)
}

// endpoint returns where the next stream goes.
func (w *writer) endpoint() (*endpoint, error) {
	w.mu.Lock()
	leader := w.route.leader
	w.mu.Unlock()
	var ep *endpoint
	if leader != "" {
		ep = w.c.pool.at(leader)
	}
	usable := ep != nil
	if !usable {
		var err error
		if ep, err = w.c.pool.best(); err != nil {
			return nil, err
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if !usable && w.route.leader == leader {
		w.route.leader = ""
	}
	// Another one may have been found meanwhile.
	w.route.at = ep.addr
	w.moving = w.route.leader != "" && w.route.leader != ep.addr
	return ep, nil
}

// heardOf takes in which leader the node at the other end has named. Nothing changes
// before that one has answered, as a node of the same cluster.
func (w *writer) heardOf(leader string) {
	w.mu.Lock()
	wants := w.route.wants(leader, time.Now())
	w.route.trying = w.route.trying || wants
	w.mu.Unlock()
	if wants {
		_ = w.c.spawn(func() { w.try(leader) }) // refused only by a client that is closed
	}
}

// try asks an address, and lets the stream go there if it answers.
func (w *writer) try(leader string) {
	ctx, cancel := context.WithTimeout(w.c.ctx, w.c.opts.AttemptTimeout)
	defer cancel()
	known := w.c.pool.knows(leader)
	err := errors.New("the address cannot be used")
	if ep := w.c.pool.at(leader); ep != nil {
		_, err = pb.NewClusterServiceClient(ep.conn).Status(ctx, &pb.StatusRequest{OnlyLeader: true})
	}
	if err != nil && !known {
		w.c.pool.drop(leader) // others would lose time with it
	}
	w.settle(leader, err == nil)
	if err != nil && w.c.ctx.Err() == nil {
		w.c.log.Info("leader unreachable from this client; sending requests through other nodes",
			"address", leader,
			"error", err)
	}
}

// settle notes whether a leader that was named can be reached.
func (w *writer) settle(leader string, reached bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.route.trying = false
	if !reached {
		w.route.avoid(leader, time.Now())
		return
	}
	w.route.leader = leader
	if w.route.at != leader {
		w.moving = true
		w.drain()
	}
}

// drain ends a stream that is to be left once everything on it is answered. w.mu is held.
func (w *writer) drain() {
	if !w.moving || len(w.sent) > 0 {
		return
	}
	retry.Wake(w.drained)
}
