// SPDX-License-Identifier: Apache-2.0

package propose

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func renewal() *pb.Command {
	return &pb.Command{Op: &pb.Command_Renew{Renew: &pb.RenewBatch{Holder: "n1"}}}
}

func (q *queue) fill(t *testing.T, cmds ...*pb.Command) {
	t.Helper()
	for _, cmd := range cmds {
		it, err := newItem(cmd, time.Now().Add(time.Hour), func(*pb.Result, error) {})
		if err == nil {
			err = q.push(it)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// A queue full of sessions takes longer than a lease. What is of leases is in the next entry all
// the same, behind what was written before as far as that fits.
func TestQueue_LeasesDoNotWait(t *testing.T) {
	const full, entry = 100, 10
	q := newQueue("q", full, hastate.MaxEntryBytes)
	for i := range full {
		q.fill(t, named(fmt.Sprint(i)))
	}
	release := &pb.Command{Op: &pb.Command_Release{Release: &pb.Release{}}}
	q.fill(t, renewal(), release)
	out := q.pop(entry, hastate.MaxEntryBytes)
	if len(out) != entry || out[entry-2].cmd.GetRenew() == nil || out[entry-1].cmd.GetRelease() == nil {
		t.Fatalf("the entry has %d commands, the last is %v", len(out), out[len(out)-1].cmd)
	}
	for i, it := range append(out[:entry-2], q.pop(full, hastate.MaxEntryBytes)...) {
		if got := it.cmd.GetOpenClient().GetName(); got != fmt.Sprint(i) {
			t.Fatalf("command %d is %q", i, got)
		}
	}
	if q.waiting() != 0 || q.bytes != 0 || q.urgent != 0 {
		t.Errorf("%d items, %d bytes and %d urgent ones are left", q.waiting(), q.bytes, q.urgent)
	}
}

// A leader that owes many answers is sent no more sessions, but renewals.
func TestNode_LeasesNeedNoRoom(t *testing.T) {
	leader, follower, lr, _, _ := pair(t, func(c *NodeConfig) { c.Outstanding = 1 })
	const renewals = 5
	done := make(chan outcome, renewals+2)
	propose := func(cmd *pb.Command) {
		follower.ProposeAsync(cmd, func(res *pb.Result, err error) { done <- outcome{res, err} })
	}
	propose(named("a"))
	first := lr.next()
	propose(named("b"))
	for n := range renewals { // one after the other: the follower has begun to wait for room by then
		propose(renewal())
		wait.Until(t, 10*time.Second, func() error {
			q := leader.cfg.Local.queue
			q.mu.Lock()
			defer q.mu.Unlock()
			if len(q.leases) != n+1 || len(q.items) != 0 {
				return fmt.Errorf("the leader has %d renewals and %d sessions", len(q.leases), len(q.items))
			}
			return nil
		})
	}
	lr.answerAll(t)
	first.ok()
	for range renewals + 2 {
		if o := <-done; o.err != nil {
			t.Error(o.err)
		}
	}
}

// deaf takes streams and reads nothing of them.
type deaf struct {
	peerpb.UnimplementedPeerServiceServer
}

func (deaf) Forward(stream peerpb.PeerService_ForwardServer) error {
	<-stream.Context().Done()
	return nil
}

// A renewal does not wait until a connection to the former leader has failed, whose host is gone
// without a word.
func TestNode_FormerLeaderIsGone(t *testing.T) {
	fr, peers := newFakeRaft(t), &fakePeers{}
	fr.set(raft.Follower, "n1")
	follower := newNode(t, "n2", fr, peers, func(c *NodeConfig) { c.Dial = time.Hour })
	peers.lose(t, "n1")
	done := make(chan error, 1)
	follower.ProposeAsync(renewal(), func(_ *pb.Result, err error) { done <- err })
	wait.Until(t, 10*time.Second, func() error {
		follower.forward.mu.Lock()
		defer follower.forward.mu.Unlock()
		if follower.forward.opening.to != "n1" {
			return errors.New("the follower does not look for the leader yet")
		}
		return nil
	})
	anotherLeads(t, peers, fr)
	select {
	case err := <-done:
		if err != nil {
			t.Fatalf("a renewal at the new leader: %v", err)
		}
	case <-time.After(10 * time.Second):
		t.Fatal("the renewal waits for the former leader")
	}
}

// A message that the former leader does not take must not keep commands from the next one.
func TestNode_FormerLeaderIsDeaf(t *testing.T) {
	fr, peers := newFakeRaft(t), &fakePeers{}
	fr.set(raft.Follower, "n1")
	follower := newNode(t, "n2", fr, peers, func(c *NodeConfig) { c.Grace = time.Hour })
	peers.serve(t, "n1", deaf{})
	lost := make(chan outcome, 8)
	for range cap(lost) { // more than a stream takes
		follower.ProposeAsync(named(strings.Repeat("x", hastate.MaxEntryBytes/2)), func(res *pb.Result, err error) {
			lost <- outcome{res, err}
		})
	}
	wait.Until(t, 10*time.Second, func() error {
		if l := follower.forward.current(); l == nil || !l.isStuck(time.Now()) {
			return errors.New("the follower is not stuck")
		}
		return nil
	})
	anotherLeads(t, peers, fr)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if _, err := follower.Propose(ctx, renewal()); err != nil {
		t.Fatalf("a renewal at the new leader: %v", err)
	}
	for range cap(lost) {
		if o := <-lost; o.err != nil {
			wantIs(t, o.err, hastate.ErrOutcomeUnknown)
		}
	}
}
