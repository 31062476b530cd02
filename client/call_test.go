// SPDX-License-Identifier: Apache-2.0

package client_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// A node without a leader holds a call until its caller's time is up.
func waitingForLeader() bend {
	hold := func() error {
		wait.Elapse(400 * time.Millisecond)
		return &hastate.NotLeaderError{}
	}
	return bend{
		leaderless: true,
		getPrimary: func() (*pb.GetPrimaryResponse, error) { return nil, hastate.ToStatus(hold()) },
		openClient: hold,
	}
}

func TestCall_DeadlineWithoutLeaderIsNoLeader(t *testing.T) {
	var c *client.Client
	for name, do := range map[string]func(context.Context) error{
		"read": func(ctx context.Context) error {
			return c.Call(ctx, client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
				_, err := pb.NewGroupServiceClient(cc).GetPrimary(ctx, &pb.GetPrimaryRequest{Group: "g"})
				return err
			})
		},
		"once": func(ctx context.Context) error {
			return c.Call(ctx, client.Once, func(context.Context, grpc.ClientConnInterface) error {
				t.Error("sent to a node that knows no leader")
				return nil
			})
		},
		"put": func(ctx context.Context) error {
			_, err := c.Sessions("g").Put(ctx, &pb.PutRequest{Session: &pb.Session{Id: "a"}})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startNode(t, "n1", newFakeCluster("c"))
				n.set(waitingForLeader())
				c = dial(t, client.Options{}, n)
				ctx, cancel := context.WithTimeout(t.Context(), 700*time.Millisecond)
				defer cancel()
				err := do(ctx)
				if !errors.Is(err, hastate.ErrNoLeader) ||
					errors.Is(err, hastate.ErrOutcomeUnknown) ||
					!errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("got %v, want no leader and a passed deadline", err)
				}
			})
		})
	}
}

func TestCall_HungNodeIsNotNoLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t, "n1", newFakeCluster("c"))
		n.hang(true)
		c := dial(t, client.Options{}, n)
		ctx, cancel := context.WithTimeout(t.Context(), 400*time.Millisecond)
		defer cancel()
		_, err := c.Sessions("g").Get(ctx, "a", 0)
		if errors.Is(err, hastate.ErrNoLeader) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want only a passed deadline", err)
		}
	})
}

// TestCall_SlowNodesGetMoreTime: a writer gets its number although every node takes longer for
// it than an attempt has, as when others write as much as the cluster can take.
func TestCall_SlowNodesGetMoreTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const attempt = 100 * time.Millisecond
		cluster := newFakeCluster("c")
		n1, n2 := startNode(t, "n1", cluster), startNode(t, "n2", cluster)
		slow := bend{openClient: func() error {
			wait.Elapse(3 * attempt)
			return nil
		}}
		n1.set(slow)
		n2.set(slow)
		c := dial(t, client.Options{AttemptTimeout: attempt}, n1, n2)
		if _, err := c.Sessions("g").Put(t.Context(), put("a")); err != nil {
			t.Error(err)
		}
	})
}

// TestCall_ALeaderIsHeardOfByAnyAnswer: a call has given up for want of a leader, then sessions are
// written again. What fails later fails for another reason.
func TestCall_ALeaderIsHeardOfByAnyAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t, "n1", newFakeCluster("c"))
		c := dial(t, client.Options{}, n)
		s := c.Sessions("g")
		if _, err := s.Put(t.Context(), put("a")); err != nil { // the writer has its number
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		err := c.Call(ctx, client.Repeatable, func(context.Context, grpc.ClientConnInterface) error {
			cancel()
			return hastate.ToStatus(hastate.ErrNoLeader)
		})
		if !errors.Is(err, hastate.ErrNoLeader) {
			t.Fatal(err)
		}
		if _, err := s.Put(t.Context(), put("a")); err != nil {
			t.Fatal(err)
		}
		n.server.Stop()
		ctx, cancel = context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		_, err = s.Get(ctx, "a", 0)
		if errors.Is(err, hastate.ErrNoLeader) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want only a passed deadline", err)
		}
	})
}
