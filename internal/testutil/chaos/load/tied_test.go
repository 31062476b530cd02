// SPDX-License-Identifier: Apache-2.0

//go:build process

package load

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/testutil/chaos/record"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// elsewhere is a node that names another one as the leader, the first time.
type elsewhere struct {
	pb.UnimplementedSessionServiceServer
	calls atomic.Int64
}

func (e *elsewhere) Pipeline(stream pb.SessionService_PipelineServer) error {
	for {
		req, err := stream.Recv()
		if err != nil {
			return err
		}
		if e.calls.Add(1) == 1 {
			return hastate.ToStatus(&hastate.NotLeaderError{LeaderID: "n2", LeaderAddress: "192.0.2.1:7000"})
		}
		found := &pb.GetResponse{Session: &pb.Session{Id: "k", Revision: 7}}
		err = stream.Send(&pb.PipelineResponse{
			Results: []*pb.PipelineResult{{Id: req.GetItems()[0].GetId(), Get: found}},
		})
		if err != nil {
			return err
		}
	}
}

// TestTied_KeepsToItsNode: a tied client does not follow a hint to another node.
func TestTied_KeepsToItsNode(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	node, server := &elsewhere{}, grpc.NewServer()
	pb.RegisterSessionServiceServer(server, node)
	done := make(chan error, 1)
	go func() { done <- server.Serve(listener) }()
	t.Cleanup(func() {
		server.Stop()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	o := Options{Groups: []string{"g"}, Dir: t.TempDir()}
	if err := o.complete(); err != nil {
		t.Fatal(err)
	}
	c, err := o.dialNode(listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close() }()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	s, err := c.Sessions("g").Get(ctx, "k", pb.ReadLevel_READ_LEVEL_LINEARIZABLE)
	if err != nil || s.GetRevision() != 7 || node.calls.Load() != 2 {
		t.Errorf("%v, %v after %d calls", s, err, node.calls.Load())
	}
}

// TestTied_FreshIsInFront: the ids of one writer fall, so that the first change after
// the list with which a watch begins shows the end of the list.
func TestTied_FreshIsInFront(t *testing.T) {
	w := &tied{l: &Load{o: Options{Prefix: "c1-"}}, id: 3}
	before := w.fresh()
	for range 2000 {
		next := w.fresh()
		if next >= before {
			t.Fatalf("%s comes after %s", next, before)
		}
		before = next
	}
}

// TestEndMark_IsInFront: a watch that begins in a group without sessions takes the second
// mark of the end for a change, not for more of the list with which it began.
func TestEndMark_IsInFront(t *testing.T) {
	events, err := newLog[record.SessionEvent](t.TempDir(), "session-events")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = events.close() }()
	l := &Load{sessions: events, o: Options{Clock: clock.Boot{}}}
	w := &watcher{l: l, listing: true}
	for attempt := 1; attempt <= 20; attempt++ {
		e := &pb.SessionEvent{Revision: uint64(attempt), Session: &pb.Session{Id: endMark("c1-once-", attempt)}}
		if err := w.on(client.SessionChange{Event: e}); err != nil {
			t.Fatal(err)
		}
		if at := w.reached.Load(); attempt > 1 && at != e.GetRevision() {
			t.Fatalf("after mark %d the watch is at revision %d", attempt, at)
		}
	}
}
