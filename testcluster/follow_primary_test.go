// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// watchPrimaryAt calls WatchPrimary as a client in another language would, and returns how to read it.
func watchPrimaryAt(
	ctx context.Context,
	t *testing.T,
	m *Member,
	group string,
) func() (*pb.WatchPrimaryResponse, error) {
	t.Helper()
	conn, err := grpc.NewClient(m.Node().Address(), grpc.WithTransportCredentials(insecure.NewCredentials()),
		sockets.GRPCDialer())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	stream, err := pb.NewGroupServiceClient(conn).WatchPrimary(ctx, &pb.WatchPrimaryRequest{Group: group})
	if err != nil {
		t.Fatal(err)
	}
	return func() (*pb.WatchPrimaryResponse, error) {
		res, err := stream.Recv()
		return res, hastate.FromStatus(err)
	}
}

func TestWatchPrimary_IsRightForAClientThatOnlyReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		first, epoch := c.WaitPrimary(0)
		other := c.Others(first)[0]

		if _, err := watchPrimaryAt(t.Context(), t, other, "")(); !errors.Is(err, hastate.ErrInvalid) {
			t.Errorf("without a deadline: %v", err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := watchPrimaryAt(ctx, t, other, "misspelled")(); !errors.Is(err, hastate.ErrNotFound) {
			t.Errorf("for an unknown group: %v", err)
		}

		next := watchPrimaryAt(ctx, t, other, "")
		if res, err := next(); err != nil || res.GetNodeId() != first.ID || res.GetEpoch() != epoch {
			t.Fatalf("at first: %v, %v", res, err)
		}
		first.Instance.Kill()
		second, epoch := c.WaitPrimary(epoch)
		res, err := next()
		if err == nil && res.GetNodeId() == "" {
			res, err = next()
		}
		if err != nil || res.GetNodeId() != second.ID || res.GetEpoch() != epoch {
			t.Fatalf("after a failover to %s: %v, %v", second.ID, res, err)
		}

		// A node that is cut off must neither repeat the primary nor report a vacancy.
		for _, m := range c.Others(first) {
			m.Crash()
		}
		if res, err := watchPrimaryAt(ctx, t, first, "")(); err == nil {
			t.Errorf("without a quorum: %v", res)
		}
	})
}

func TestClient_LearnsOfNewMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true})
		leader := c.WaitLeader()
		cl, err := client.Dial(client.Options{Endpoints: []string{leader.Node().Address()}})
		if err != nil {
			t.Fatal(err)
		}
		defer cl.Close()
		put := &pb.PutRequest{Session: &pb.Session{Id: "a"}}
		if _, err := cl.Sessions("").Put(t.Context(), put); err != nil {
			t.Fatal(err)
		}
		wait.Elapse(time.Second)

		// The only node that the client was given is the leader, so no other was named as that.
		leader.Crash()
		if _, err := cl.Sessions("").Put(t.Context(), put); err != nil {
			t.Errorf("without its only endpoint: %v", err)
		}
	})
}
