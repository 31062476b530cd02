// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// fakeMembers is a cluster of the voters n1 to n5 that records the changes to it.
type fakeMembers struct {
	*fakeNode
	lock    sync.Mutex
	list    []*pb.Member
	changes []string
	// afterChange may change the members further, and returns the error of the RPC.
	afterChange func(change string, m *pb.Member) error
}

func (f *fakeMembers) ListMembers(context.Context, *pb.ListMembersRequest) (*pb.ListMembersResponse, error) {
	f.lock.Lock()
	defer f.lock.Unlock()
	return proto.CloneOf(&pb.ListMembersResponse{Header: f.header(), Members: f.list}), nil
}

func (f *fakeMembers) change(verb, id string, apply func(i int)) error {
	f.lock.Lock()
	defer f.lock.Unlock()
	i := slices.IndexFunc(f.list, func(m *pb.Member) bool { return m.GetNodeId() == id })
	m := f.list[i]
	apply(i)
	f.changes = append(f.changes, verb+" "+id)
	if f.afterChange == nil {
		return nil
	}
	return f.afterChange(verb+" "+id, m)
}

func (f *fakeMembers) DemoteMember(_ context.Context, req *pb.DemoteMemberRequest) (*pb.DemoteMemberResponse, error) {
	return &pb.DemoteMemberResponse{}, f.change("demote", req.GetNodeId(), func(i int) {
		f.list[i].Role = pb.MemberRole_MEMBER_ROLE_REPLICA
	})
}

func (f *fakeMembers) AddMember(_ context.Context, req *pb.AddMemberRequest) (*pb.AddMemberResponse, error) {
	return &pb.AddMemberResponse{}, f.change("hold", req.GetNodeId(), func(i int) {
		f.list[i].PromoteWhenCaughtUp = !req.GetReplica()
	})
}

func (f *fakeMembers) RemoveMember(_ context.Context, req *pb.RemoveMemberRequest) (*pb.RemoveMemberResponse, error) {
	return &pb.RemoveMemberResponse{}, f.change("remove", req.GetNodeId(), func(i int) {
		f.list = slices.Delete(f.list, i, i+1)
	})
}

func TestMemberRetire(t *testing.T) {
	t.Parallel()
	stop := func(m *pb.Member) { m.Reachable, m.LastContactMs = false, 60_000 }
	for name, c := range map[string]struct {
		args          string
		prepare       func(*fakeMembers)
		code          int
		changes, says string
	}{
		"demotes all before it removes any": {
			args: "n4 n5 --yes", prepare: func(f *fakeMembers) {
				stop(f.list[3])
				stop(f.list[4])
			},
			changes: "demote n4, demote n5, remove n4, remove n5",
		},
		"demote only": {
			args:    "n4 n5 --yes --demote-only",
			prepare: func(f *fakeMembers) { stop(f.list[3]) },
			changes: "demote n4, demote n5",
		},
		"cancels a pending promotion": {
			args: "n5 --yes --demote-only", changes: "hold n5",
			prepare: func(f *fakeMembers) {
				f.list[4].Role, f.list[4].PromoteWhenCaughtUp = pb.MemberRole_MEMBER_ROLE_REPLICA, true
			},
		},
		"skips other names": {args: "n6 --yes", prepare: func(f *fakeMembers) { stop(f.list[0]) }},
		"waits for a node that was just heard from": {
			args: "n4 n5 --yes", changes: "demote n4, demote n5, remove n5, remove n4",
			prepare: func(f *fakeMembers) {
				f.list[3].Reachable, f.list[3].LastContactMs = false, 1000
				stop(f.list[4])
				f.afterChange = func(change string, _ *pb.Member) error {
					if change == "remove n5" {
						stop(f.list[3])
					}
					return nil
				}
			},
		},
		"continues after an unknown outcome": {
			args: "n5 --yes", changes: "demote n5, remove n5", says: "waiting",
			prepare: func(f *fakeMembers) {
				f.afterChange = func(_ string, m *pb.Member) error {
					stop(m)
					return hastate.ToStatus(&hastate.OutcomeUnknownError{Reason: "the leader changed"})
				}
			},
		},
		"keeps a voter":      {args: "n1 n2 n3 n4 n5 --yes", code: 1, says: "no voter would remain"},
		"needs confirmation": {args: "n5", code: 2, says: "--yes"},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fakeMembers{fakeNode: newFakeNode()}
			for _, id := range []string{"n1", "n2", "n3", "n4", "n5"} {
				f.list = append(f.list, &pb.Member{NodeId: id, Role: pb.MemberRole_MEMBER_ROLE_VOTER, Reachable: true})
			}
			if c.prepare != nil {
				c.prepare(f)
			}
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			server := grpc.NewServer(grpc.WaitForHandlers(true))
			pb.RegisterClusterServiceServer(server, f)
			var serving sync.WaitGroup
			serving.Go(func() { _ = server.Serve(listener) })
			code, _, stderr := runHere(
				t,
				nil,
				append(
					[]string{"--endpoints", listener.Addr().String(), "member", "retire"},
					strings.Fields(c.args)...,
				)...,
			)
			server.Stop()
			serving.Wait()
			changes := strings.Join(f.changes, ", ")
			if code != c.code || changes != c.changes || !strings.Contains(stderr, c.says) {
				t.Errorf("exit code %d, changes %q, stderr %q; want %d, %q, %q",
					code, changes, stderr, c.code, c.changes, c.says)
			}
		})
	}
}
