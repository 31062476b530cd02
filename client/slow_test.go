// SPDX-License-Identifier: Apache-2.0

package client_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestWatch_SlowNodesGetMoreTime: a watch begins although every node takes longer for its first
// message than an attempt has.
func TestWatch_SlowNodesGetMoreTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const attempt = 50 * time.Millisecond
		cluster := newFakeCluster("c")
		n1, n2 := startNode(t, "n1", cluster), startNode(t, "n2", cluster)
		slow := bend{watch: func(_ *pb.WatchRequest, s grpc.ServerStreamingServer[pb.WatchResponse]) error {
			wait.Elapse(3 * attempt)
			return s.Send(&pb.WatchResponse{Revision: 1, Heartbeat: true})
		}}
		n1.set(slow)
		n2.set(slow)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		c := dial(t, client.Options{AttemptTimeout: attempt}, n1, n2)
		err := c.WatchGroups(ctx, nil, 0, func(*pb.WatchResponse) error { return errEnough })
		if !errors.Is(err, errEnough) {
			t.Errorf("got %v", err)
		}
	})
}

// TestSessions_Watch_OneSlowAnswer: a node that is slow once keeps its watches.
func TestSessions_Watch_OneSlowAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const attempt = 400 * time.Millisecond
		n := startNode(t, "n1", newFakeCluster("c"))
		var asked atomic.Int32
		n.set(bend{status: func() {
			if asked.Add(1) == 1 {
				wait.Elapse(2 * attempt)
			}
		}})
		s := dial(t, client.Options{AttemptTimeout: attempt}, n).Sessions("g")
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- s.Watch(ctx, "", 0, func(client.SessionChange) error { return nil }) }()
		wait.Until(t, 10*time.Second, func() error {
			if asked.Load() < 2 { // the repetition, on the same stream
				return errors.New("the node is not asked")
			}
			return nil
		})
		cancel()
		<-ended
		if streams := n.called("SharedWatch"); streams != 1 {
			t.Errorf("%d streams, want 1", streams)
		}
	})
}

// TestSessions_HungNodeAndShortDeadlines: a node takes writes and answers none, and each caller
// gives up before the node counts as hung. The next ones must not all go there.
func TestSessions_HungNodeAndShortDeadlines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const attempt = time.Second
		cluster := newFakeCluster("c")
		n1, n2 := startNode(t, "n1", cluster), startNode(t, "n2", cluster)
		over := make(chan struct{})
		defer close(over)
		n1.set(bend{answer: func(*pb.PipelineItem, func() *pb.PipelineResult) (*pb.PipelineResult, bool) {
			<-over
			return nil, true
		}})
		s := dial(t, client.Options{AttemptTimeout: attempt}, n1, n2).Sessions("g")
		wait.Until(t, 20*attempt, func() error {
			ctx, cancel := context.WithTimeout(t.Context(), attempt/2)
			defer cancel()
			_, err := s.Put(ctx, put("a"))
			return err
		})
	})
}

// TestCall_HungNodeAndShortDeadlines is the same for other calls.
func TestCall_HungNodeAndShortDeadlines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const attempt = time.Second
		cluster := newFakeCluster("c")
		n1, n2 := startNode(t, "n1", cluster), startNode(t, "n2", cluster)
		n1.hang(true)
		s := dial(t, client.Options{AttemptTimeout: attempt}, n1, n2).Sessions("g")
		wait.Until(t, 20*attempt, func() error {
			ctx, cancel := context.WithTimeout(t.Context(), attempt/2)
			defer cancel()
			for _, err := range s.List(ctx, client.ListOptions{}) {
				return err
			}
			return nil
		})
	})
}
