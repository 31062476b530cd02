// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// largeCluster has the voters n0 to n2, and replicas of which the last is unreachable.
func largeCluster(size int) (members []*pb.Member) {
	for i := range size {
		m := &pb.Member{NodeId: fmt.Sprint("n", i), Role: pb.MemberRole_MEMBER_ROLE_REPLICA, Reachable: i < size-1}
		if i < 3 {
			m.Role = pb.MemberRole_MEMBER_ROLE_VOTER
		}
		members = append(members, m)
	}
	return members
}

func TestPeer_DrainsListsFewMembersOnAReplica(t *testing.T) {
	for _, c := range []struct {
		node       string
		size, want int
	}{{"n1", 144, 144}, {"n5", 144, 4}, {"n5", fewMembers, fewMembers}} {
		r := newRig(t, c.node)
		r.lock(func() { r.members = largeCluster(c.size) })
		resp, err := peerpb.NewPeerServiceClient(r.conn).Drains(t.Context(), &peerpb.DrainsRequest{})
		if got := len(resp.GetMembers()); err != nil || got != c.want {
			t.Errorf("%s of %d lists %d members, want %d: %v", c.node, c.size, got, c.want, err)
		}
	}
}

// A replica must first connect to the other replicas.
func TestCluster_StatusWaitsLongerForManyMembers(t *testing.T) {
	asked, began, left := newRig(t, "n5"), time.Now(), make(chan time.Duration, 1)
	conn, err := grpc.NewClient("passthrough:///unused", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithUnaryInterceptor(
			func(
				ctx context.Context,
				_ string,
				_, _ any,
				_ *grpc.ClientConn,
				_ grpc.UnaryInvoker,
				_ ...grpc.CallOption,
			) error {
				deadline, _ := ctx.Deadline()
				left <- deadline.Sub(began)
				return nil
			},
		))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	asked.lock(func() {
		asked.members, asked.conns = largeCluster(144), map[raft.ServerID]*grpc.ClientConn{"n6": conn}
	})
	_, err = pb.NewClusterServiceClient(asked.conn).Status(t.Context(), &pb.StatusRequest{AskOthers: true})
	if err != nil {
		t.Fatal(err)
	}
	if got := <-left; got < 3*peerPatience {
		t.Errorf("another replica had %v to respond", got)
	}
}
