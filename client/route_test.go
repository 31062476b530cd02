// SPDX-License-Identifier: Apache-2.0

package client_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestSessions_GoToTheLeader: once a node has named the leader, writes and reads go there
// over one stream; if it is lost, they go on at the others, and its address is left alone.
func TestSessions_GoToTheLeader(t *testing.T) {
	cluster := newFakeCluster("c")
	follower, leader := startNode(t, "n1", cluster), startNode(t, "n2", cluster)
	follower.set(bend{leader: leader.addr})
	// The leader is not among the endpoints: the client learns of it.
	s := dial(t, client.Options{}, follower).Sessions("g")
	put := func(id string) {
		t.Helper()
		if _, err := s.Put(t.Context(), &pb.PutRequest{Session: &pb.Session{Id: id}}); err != nil {
			t.Fatal(err)
		}
	}
	wait.Until(t, 10*time.Second, func() error {
		put("a")
		if _, err := s.Get(t.Context(), "a", 0); err != nil {
			return err
		}
		if leader.called("PipelineMessage") == 0 || leader.called("Find") == 0 {
			return fmt.Errorf("the leader was called %d times", leader.called("PipelineMessage"))
		}
		return nil
	})
	before := follower.called("PipelineMessage")
	for range 10 {
		put("b")
	}
	if now := follower.called("PipelineMessage"); now != before {
		t.Errorf("the follower was called %d times more", now-before)
	}
	if n := leader.called("Pipeline"); n != 1 {
		t.Errorf("%d streams to the leader", n)
	}
	if leader.called("WholeStatus") > 0 {
		t.Error("the leader is asked to describe the cluster, to see whether it answers")
	}

	leader.server.Stop()
	put("c")
	streams := follower.called("Pipeline")
	for range 10 {
		put("d")
	}
	if now := follower.called("Pipeline"); now > streams+1 {
		t.Errorf("%d more streams to the follower: each answer sends to the lost leader", now-streams)
	}
}

// TestSessions_LeaveANodeThatHangs: a node names the leader and then answers no more. What
// it has not answered is given up; what comes after it goes to the leader.
func TestSessions_LeaveANodeThatHangs(t *testing.T) {
	cluster := newFakeCluster("c")
	follower, leader := startNode(t, "n1", cluster), startNode(t, "n2", cluster)
	silent := make(chan struct{})
	follower.set(bend{
		leader: leader.addr,
		answer: func(item *pb.PipelineItem, apply func() *pb.PipelineResult) (*pb.PipelineResult, bool) {
			if item.GetOps()[0].GetPut().GetSession().GetId() == "held" {
				close(silent)
				return nil, false
			}
			return apply(), false
		},
	})
	// An attempt that takes long: only the move can end the stream.
	s := dial(t, client.Options{AttemptTimeout: time.Minute}, follower).Sessions("g")
	ctx, cancel := context.WithCancel(t.Context())
	held, err := s.Go(ctx, &pb.SessionOp{Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: &pb.Session{Id: "held"}}}})
	if err != nil {
		t.Fatal(err)
	}
	<-silent
	wait.Until(t, 10*time.Second, func() error { // its address is known by an answer
		if leader.called("Status") == 0 {
			return errors.New("nobody has asked the leader")
		}
		return nil
	})
	cancel()
	if _, err := held.Wait(); !errors.Is(err, hastate.ErrOutcomeUnknown) {
		t.Errorf("what was not answered: %v", err)
	}
	wait.Until(t, 10*time.Second, func() error { // the leader's answer may still be under way
		if _, err := s.Put(t.Context(), &pb.PutRequest{Session: &pb.Session{Id: "a"}}); err != nil {
			t.Fatal(err)
		}
		if leader.called("PipelineMessage") == 0 {
			return errors.New("no message to the leader")
		}
		return nil
	})
}

// TestSessions_ReadWithoutANumber: reads need no writer's number, and do not wait for those
// that do.
func TestSessions_ReadWithoutANumber(t *testing.T) {
	cluster := newFakeCluster("c")
	cluster.sessions["a"] = &pb.Session{Id: "a"}
	n := startNode(t, "n1", cluster)
	n.set(bend{openClient: func() error { return &hastate.LimitError{Limit: "writers", Maximum: 1, Actual: 2} }})
	s := dial(t, client.Options{}, n).Sessions("g")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_, err := s.Go(ctx, &pb.SessionOp{Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: &pb.Session{Id: "b"}}}})
	if err != nil {
		t.Fatal(err)
	}
	for range 20 {
		if _, err := s.Get(t.Context(), "a", 0); err != nil {
			t.Fatal(err)
		}
	}
	if streams := n.called("Pipeline"); streams != 1 {
		t.Errorf("%d streams for reads that nothing is wrong with", streams)
	}
}

// TestSessions_TextIsUTF8: gRPC would refuse a whole message for one text, and the stream
// with it. Every field of every operation is tried.
func TestSessions_TextIsUTF8(t *testing.T) {
	n := startNode(t, "n1", newFakeCluster("c"))
	c := dial(t, client.Options{}, n)
	if _, err := c.Sessions("g").Get(t.Context(), "\xff", 0); !errors.Is(err, hastate.ErrInvalid) {
		t.Errorf("read: %v", err)
	}
	if _, err := c.Sessions("\xff").Get(t.Context(), "a", 0); !errors.Is(err, hastate.ErrInvalid) {
		t.Errorf("read of a group: %v", err)
	}
	tried := 0
	for _, make := range []func() *pb.SessionOp{
		func() *pb.SessionOp {
			return &pb.SessionOp{Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: &pb.Session{Id: "a"}}}}
		},
		func() *pb.SessionOp {
			return &pb.SessionOp{Op: &pb.SessionOp_Append{Append: &pb.AppendRequest{Id: "a"}}}
		},
		func() *pb.SessionOp {
			return &pb.SessionOp{Op: &pb.SessionOp_Delete{Delete: &pb.DeleteRequest{Id: "a"}}}
		},
		func() *pb.SessionOp { return &pb.SessionOp{Op: &pb.SessionOp_Touch{Touch: &pb.TouchRequest{Id: "a"}}} },
	} {
		var texts func(m protoreflect.Message, visit func(protoreflect.Message, protoreflect.FieldDescriptor))
		texts = func(m protoreflect.Message, visit func(protoreflect.Message, protoreflect.FieldDescriptor)) {
			for i := range m.Descriptor().Fields().Len() {
				switch f := m.Descriptor().Fields().Get(i); {
				case f.IsMap() || f.Kind() == protoreflect.StringKind:
					visit(m, f)
				case f.Message() != nil && m.Has(f):
					texts(m.Get(f).Message(), visit)
				}
			}
		}
		places := 0
		texts(make().ProtoReflect(), func(protoreflect.Message, protoreflect.FieldDescriptor) { places++ })
		for place := range places {
			op, at := make(), 0
			name := ""
			texts(op.ProtoReflect(), func(m protoreflect.Message, f protoreflect.FieldDescriptor) {
				if at == place {
					name = string(f.FullName())
					if f.IsMap() {
						m.Mutable(f).Map().Set(
							protoreflect.ValueOfString("k").MapKey(),
							protoreflect.ValueOfString("\xff"),
						)
					} else {
						m.Set(f, protoreflect.ValueOfString("\xff"))
					}
				}
				at++
			})
			tried++
			if _, err := c.Sessions("g").Go(t.Context(), op); !errors.Is(err, hastate.ErrInvalid) {
				t.Errorf("%s: %v", name, err)
			}
		}
	}
	if tried < 14 {
		t.Errorf("only %d fields were tried", tried)
	}
}
