// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/chaos/rig"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// muteTimes is how often leadership moves in one round of muteLeader.
	muteTimes = 4
	// muteSteps is in how many steps the answers to it get late: few are under way at
	// a time, and no gap between two of them may be as long as a leader's lease.
	muteSteps = 20
	// releaseTries: a node that is left stalled would end itself, and look broken.
	releaseTries = 3
)

// muteLeader has a leader hear of its successor while it has every reason to
// believe that it leads, and then a write. It is not heard any more, so that another
// is elected; the answers to what it sent before are late, so that it leads on for as
// long; what its successor says is not. That one's disk is slow: its heartbeats come
// before its first entry. Nothing else happens meanwhile, and wakes the old leader up:
// clients reach nobody, and without model servers no primary renews a lease. A write
// that has waited for a CPU there is the next thing that it does as a leader, if it
// still thinks that it is one (hashicorp/raft#695).
func muteLeader(ctx context.Context, s *stage, d *draw) (broken, error) {
	b := broken{
		what: fmt.Sprintf("without model servers, the leader is not heard and hears its successor first, %d times",
			muteTimes),
		lost: s.held(ctx, s.members...),
	}
	groups, _, err := s.records(ctx)
	if err != nil {
		return broken{}, errors.Join(errNobody, err)
	}
	group := d.group(s)
	write := &pb.ConfigureRequest{Group: group, Policy: groups[group].GetPolicy()}
	b.then = func(ctx context.Context) error {
		heard := 0
		for range muteTimes {
			write.Policy.CalmMs++ // each changes the state, and nothing that matters
			succeeded, err := s.muteOnce(ctx, d, write)
			if err != nil {
				return err
			}
			if succeeded {
				heard++
			}
		}
		if heard == 0 {
			return fmt.Errorf("%w: no leader has heard of its successor while it led", errNobody)
		}
		return nil
	}
	return b, s.kill(false, true, s.members...)
}

// muteOnce moves leadership in that way once. heard: by the one that was expected.
func (s *stage) muteOnce(ctx context.Context, d *draw, write *pb.ConfigureRequest) (heard bool, err error) {
	leader, err := s.awaitLeader(ctx)
	if err != nil {
		return false, err
	}
	these, others := s.sides(one(leader))
	hosts := s.rig.Hosts()
	// The voters stand for election in the order of their ids, and the last of a
	// majority to do so wins.
	slices.SortFunc(others, func(a, b int) int { return cmp.Compare(hosts[a].NodeID(), hosts[b].NodeID()) })
	next := len(s.members) / 2
	successor, late := hosts[others[next]], slices.Concat(others[:next], others[next+1:])

	if err := s.between([]int{rig.Hub}, slices.Concat(these, others), rig.Policy{Cut: true}); err != nil {
		return false, err
	}
	// More than a heartbeat timeout and an election, less than a leader waits.
	delay := d.lease/3 + time.Duration(d.Float64()*float64(d.lease)/30)
	for i := range muteSteps {
		if err := s.between(late, these, rig.Policy{Delay: delay * time.Duration(i+1) / muteSteps}); err != nil {
			return false, err
		}
		if err := retry.Sleep(ctx, d.lease/30); err != nil {
			return false, err
		}
	}
	mute := func() error { return s.between(these, others, rig.Policy{Mute: true}) }
	heard, err = s.writeUnder(ctx, d, leader, successor, mute, write)
	return heard, errors.Join(err, s.rig.HealLinks())
}

// writeUnder has a write wait at a leader, on its way to the log, until that one has heard
// of its successor, whose own first entry waits as well.
func (s *stage) writeUnder(
	ctx context.Context,
	d *draw,
	leader, successor *rig.Host,
	mute func() error,
	write *pb.ConfigureRequest,
) (heard bool, err error) {
	inside, err := grpc.NewClient("passthrough:///"+leader.GRPC(), append(s.dial(),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return leader.DialNode(ctx)
		}))...)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, inside.Close()) }()
	release := func() (err error) { // the old leader first
		for range releaseTries {
			err = errors.Join(leader.Control(ctx, []byte(`{"hold":""}`)),
				successor.Control(ctx, []byte(`{"stall_entries":false}`)))
			if err == nil {
				break
			}
		}
		return err
	}
	if err := errors.Join(leader.Control(ctx, []byte(`{"hold":"entries"}`)),
		successor.Control(ctx, []byte(`{"stall_entries":true}`))); err != nil {
		return false, errors.Join(err, release())
	}
	written := make(chan error, 1)
	go func() {
		timed, cancel := context.WithTimeout(ctx, d.lease)
		defer cancel()
		_, err := pb.NewGroupServiceClient(inside).Configure(timed, write)
		written <- err
	}()
	err = mute()
	heard = s.awaitSuccessor(ctx, inside, successor, d.lease) == nil
	err = errors.Join(err, release())
	s.say("  %s has heard of %s: %v; a write that waited there: %v",
		leader.NodeID(), successor.NodeID(), heard, <-written)
	return heard, err
}

// awaitSuccessor waits until a leader that clients do not reach names another one.
func (s *stage) awaitSuccessor(
	ctx context.Context,
	inside *grpc.ClientConn,
	successor *rig.Host,
	patience time.Duration,
) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for {
		st, err := pb.NewClusterServiceClient(inside).Status(ctx, &pb.StatusRequest{})
		if err != nil {
			return err
		}
		if st.GetLeaderId() == successor.NodeID() {
			return nil
		}
		if err := retry.Sleep(ctx, time.Millisecond); err != nil {
			return err
		}
	}
}

// awaitLeader waits until it is known who leads.
func (s *stage) awaitLeader(ctx context.Context) (*rig.Host, error) {
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for {
		if h := s.leader(ctx); h != nil {
			return h, nil
		}
		select {
		case <-ctx.Done():
			return nil, errNobody
		case <-tick.C:
		}
	}
}
