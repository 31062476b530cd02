// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// reporting returns a Config.Problems that has one problem.
func reporting(evidence string) func() []problem.Problem {
	return func() []problem.Problem { return []problem.Problem{{Code: problem.Other, Evidence: evidence}} }
}

func TestCluster_StatusWithoutLeader(t *testing.T) {
	r := newRig(t, "n1", func(c *Config) {
		c.Problems = reporting("extra")
	})
	serving(r)
	r.putGroup(
		&pb.Group{
			Name:        "default",
			Phase:       pb.GroupPhase_GROUP_PHASE_VACANT,
			Held:        true,
			Paused:      true,
			PauseReason: "works",
		},
		nil,
	)
	r.lock(func() { r.rstate, r.leader, r.readErr = raft.Candidate, "", &hastate.NotLeaderError{} })
	res, err := pb.NewClusterServiceClient(r.conn).Status(t.Context(), &pb.StatusRequest{WithHash: true})
	if err != nil {
		t.Fatal(err)
	}
	if res.GetRaftState() != "Candidate" ||
		res.GetLastLogIndex() != 11 ||
		!strings.HasPrefix(res.GetStateHash(), "01") ||
		res.GetProfile() != "fast" ||
		res.GetHeader() == nil {
		t.Fatalf("status %v", res)
	}
	all := strings.Join(res.GetProblems(), "\n")
	for _, want := range []string{
		"no leader",
		"no primary",
		"is held",
		"is paused: works: resume it with 'hactl group resume ",
		"extra",
	} {
		if !strings.Contains(all, want) {
			t.Errorf("problems do not say %q:\n%s", want, all)
		}
	}
}

// TestCluster_StatusOnlyLeader: what clients ask again and again costs next to nothing.
func TestCluster_StatusOnlyLeader(t *testing.T) {
	r := newRig(t, "n1")
	serving(r)
	res, err := pb.NewClusterServiceClient(r.conn).Status(t.Context(), &pb.StatusRequest{
		OnlyLeader: true,
		WithHash:   true,
	})
	if err != nil {
		t.Fatal(err)
	}
	if res.GetHeader().GetNodeId() != "n1" || res.GetLeaderId() != "n1" || res.GetLeaderAddress() == "" {
		t.Errorf("got %v", res)
	}
	res.Header, res.LeaderId, res.LeaderAddress = nil, "", ""
	if !proto.Equal(res, &pb.StatusResponse{}) {
		t.Errorf("also got %v", res)
	}
}

func TestCluster_StatusProblems(t *testing.T) {
	r := newRig(t, "n1")
	serving(r)
	r.members = []*pb.Member{
		{NodeId: "n1", Reachable: true},
		{NodeId: "n2", Reachable: true},
		{NodeId: "n3", Address: "h:3"},
	}
	ready := pb.InstanceState_INSTANCE_STATE_READY
	want := &pb.ModelRef{Name: "m", Version: "2", Digest: "new"}
	r.lock(func() {
		r.groups["default"].DesiredModel = want
		r.instances = []*pb.Instance{
			{Group: "default", NodeId: "n1", State: ready, Model: want, Tags: &pb.InstanceTags{NoFailover: true}},
			{Group: "default", NodeId: "n2", State: ready, Model: &pb.ModelRef{Name: "m", Version: "1", Digest: "old"}},
			{Group: "default", NodeId: "n3", State: ready, Model: want},
		}
	})
	problems := func() string {
		t.Helper()
		res, err := pb.NewClusterServiceClient(r.conn).Status(t.Context(), &pb.StatusRequest{})
		if err != nil {
			t.Fatal(err)
		}
		return strings.Join(res.GetProblems(), "\n")
	}
	all := problems()
	for _, want := range []string{
		"member n3 at h:3 does not respond",
		"primary n2 does not have the desired model m:2",
		"no standby could take over",
		"instance of n3 is not ready (down, its node does not answer)",
		"the state of n1 may be stale",
		"standby n1 cannot take over: the instance is tagged no-failover",
	} {
		if !strings.Contains(all, want) {
			t.Errorf("problems do not say %q:\n%s", want, all)
		}
	}
	// The record itself is as it was.
	if st := r.Instances("default")[2].GetState(); st != ready {
		t.Errorf("the record of n3 is %v", st)
	}
	groups := pb.NewGroupServiceClient(r.conn)
	one, err := groups.GetGroup(t.Context(), &pb.GetGroupRequest{})
	if err != nil || one.GetInstances()[2].GetState() != pb.InstanceState_INSTANCE_STATE_DOWN {
		t.Errorf("%v, %v", one, err)
	}
	list, err := groups.ListGroups(t.Context(), &pb.ListGroupsRequest{})
	if err != nil ||
		list.GetInstances()[2].GetState() != pb.InstanceState_INSTANCE_STATE_DOWN ||
		list.GetInstances()[0].GetState() != ready {
		t.Errorf("%v, %v", list, err)
	}
	r.members[2].Reachable = true
	r.instances[0].Tags, r.instances[1].Model = nil, want
	r.lock(func() { r.fresh = 1 })
	if all := problems(); all != "" {
		t.Errorf("problems although all is well:\n%s", all)
	}
	r.clock.Advance(10 * time.Second)
	if all := problems(); !strings.Contains(all, "group default: the lease of n2 has expired according to n1") {
		t.Errorf("problems do not tell of the lease:\n%s", all)
	}
}

func TestCluster_Members(t *testing.T) {
	leader, follower := newRig(t, "n1"), newRig(t, "n2")
	leader.members = []*pb.Member{{NodeId: "n1", Reachable: true}, {NodeId: "n2"}}
	follower.follow(leader, "n1")
	c := pb.NewClusterServiceClient(follower.conn)
	res, err := c.ListMembers(t.Context(), &pb.ListMembersRequest{})
	if err != nil || len(res.GetMembers()) != 2 {
		t.Fatalf("%v, %v", res, err)
	}
	added, err := c.AddMember(t.Context(), &pb.AddMemberRequest{NodeId: "n4", Address: "h:1", Replica: true})
	if err != nil || added.GetMember().GetNodeId() != "n4" {
		t.Fatalf("%v, %v", added, err)
	}
	leader.lock(func() {
		if !slices.Equal(leader.moves, []string{"add n4 h:1 true"}) {
			t.Errorf("did %v", leader.moves)
		}
	})
	for _, address := range []string{"", "h", ":1", "h:0"} {
		_, err := c.AddMember(t.Context(), &pb.AddMemberRequest{NodeId: "n4", Address: address})
		wantIs(t, err, hastate.ErrInvalid)
	}
	_, err = c.PromoteMember(t.Context(), &pb.PromoteMemberRequest{NodeId: "n2"})
	wantIs(t, err, hastate.ErrPrecondition)
	_, err = c.PromoteMember(t.Context(), &pb.PromoteMemberRequest{})
	wantIs(t, err, hastate.ErrInvalid)
	if _, err = c.RemoveMember(t.Context(), &pb.RemoveMemberRequest{NodeId: "n2"}); err != nil {
		t.Fatal(err)
	}
	if res, err := c.TransferLeadership(t.Context(), &pb.TransferLeadershipRequest{To: "n2"}); err != nil ||
		res.GetLeaderId() != "n2" {
		t.Fatalf("%v, %v", res, err)
	}
	// A panic is answered, and the node goes on. Whether it had an effect is not
	// known to the node that passed the call on.
	_, err = c.DemoteMember(t.Context(), &pb.DemoteMemberRequest{NodeId: "n2"})
	wantIs(t, err, hastate.ErrOutcomeUnknown)
	_, err = pb.NewClusterServiceClient(leader.conn).DemoteMember(t.Context(), &pb.DemoteMemberRequest{NodeId: "n2"})
	wantCode(t, err, codes.Internal)
	st, err := pb.NewClusterServiceClient(leader.conn).Status(t.Context(), &pb.StatusRequest{})
	if err != nil || !strings.Contains(strings.Join(st.GetProblems(), "\n"), "n2") {
		t.Fatalf("%v, %v", st.GetProblems(), err)
	}
}

func TestCluster_Snapshots(t *testing.T) {
	leader, follower := newRig(t, "n1"), newRig(t, "n2")
	follower.follow(leader, "n1")
	follower.archive = bytes.Repeat([]byte("0123456789"), 100_000)
	c := pb.NewClusterServiceClient(follower.conn)
	save, err := c.SaveSnapshot(timed(t), &pb.SaveSnapshotRequest{})
	if err != nil {
		t.Fatal(err)
	}
	var got []byte
	for {
		res, err := save.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		if len(res.GetChunk()) > maxChunk || len(res.GetTicket()) > 0 {
			t.Fatalf("chunk of %d bytes", len(res.GetChunk()))
		}
		got = append(got, res.GetChunk()...)
	}
	if !bytes.Equal(got, follower.archive) {
		t.Fatalf("%d bytes came, %d were saved", len(got), len(follower.archive))
	}
	archive, err := rpc.SaveSnapshot(timed(t), follower.conn, pb.ReadLevel_READ_LEVEL_LOCAL)
	if err != nil {
		t.Fatal(err)
	}
	if got, err = io.ReadAll(archive); err != nil || !bytes.Equal(got, follower.archive) {
		t.Fatalf("%d bytes came, %d were saved: %v", len(got), len(follower.archive), err)
	}
	follower.lock(func() { follower.readErr = &hastate.NotLeaderError{} }) // a majority is gone
	for level, saved := range map[pb.ReadLevel]bool{
		pb.ReadLevel_READ_LEVEL_LOCAL:        true,
		pb.ReadLevel_READ_LEVEL_LINEARIZABLE: false,
	} {
		if save, err = c.SaveSnapshot(timed(t), &pb.SaveSnapshotRequest{Level: level}); err == nil {
			_, err = save.Recv()
		}
		if (err == nil) != saved {
			t.Errorf("%v without a leader: %v", level, err)
		}
	}
	restore := func(chunk []byte) (*pb.RestoreSnapshotResponse, error) {
		s, err := c.RestoreSnapshot(timed(t))
		if err != nil {
			t.Fatal(err)
		}
		rest := chunk
		for len(rest) > 0 {
			n := min(len(rest), maxChunk)
			if s.Send(&pb.RestoreSnapshotRequest{Chunk: rest[:n]}) != nil {
				break
			}
			rest = rest[n:]
		}
		return s.CloseAndRecv()
	}
	res, err := restore(got)
	if err != nil || res.GetRecords() != uint64(len(got)) || res.GetHeader().GetNodeId() != "n1" {
		t.Fatalf("%v, %v", res, err)
	}
	leader.lock(func() {
		if !bytes.Equal(leader.archive, got) {
			t.Errorf("the leader restored %d bytes", len(leader.archive))
		}
	})
	follower.lock(func() { follower.leader = "" })
	_, err = restore([]byte("x"))
	wantIs(t, err, hastate.ErrNoLeader)
}

func TestModel(t *testing.T) {
	r := newRig(t, "n1")
	c := pb.NewModelServiceClient(r.conn)
	digest := "sha256:" + strings.Repeat("a", 64)
	m := &pb.ModelVersion{Ref: &pb.ModelRef{Name: "m", Version: "1", Digest: digest}}
	r.models = []*pb.ModelVersion{m}
	r.aliases = []*pb.ModelAlias{{Name: "m", Alias: "champion", Version: "1"}}
	if res, err := c.Register(t.Context(), &pb.RegisterRequest{Model: m}); err != nil ||
		res.GetModel().GetRef().GetDigest() != digest {
		t.Fatalf("%v, %v", res, err)
	}
	_, err := c.Register(t.Context(), &pb.RegisterRequest{
		Model: &pb.ModelVersion{Ref: &pb.ModelRef{Name: "m", Version: "1"}},
	})
	wantIs(t, err, hastate.ErrInvalid)
	_, err = c.Register(t.Context(), &pb.RegisterRequest{})
	wantIs(t, err, hastate.ErrInvalid)
	for _, req := range []*pb.GetModelRequest{{Name: "m", Version: "1"}, {Name: "m", Alias: "champion"}} {
		res, err := c.GetModel(t.Context(), req)
		if err != nil || !slices.Equal(res.GetAliases(), []string{"champion"}) {
			t.Fatalf("%v, %v", res, err)
		}
	}
	_, err = c.GetModel(t.Context(), &pb.GetModelRequest{Name: "m"})
	wantIs(t, err, hastate.ErrInvalid)
	_, err = c.GetModel(t.Context(), &pb.GetModelRequest{Name: "m", Alias: "none"})
	wantIs(t, err, hastate.ErrNotFound)
	res, err := c.SetAlias(t.Context(), &pb.SetAliasRequest{Name: "m", Alias: "champion", Version: "1"})
	if err != nil || res.GetAlias().GetVersion() != "1" {
		t.Fatalf("%v, %v", res, err)
	}
	if _, err := c.DeleteAlias(t.Context(), &pb.DeleteAliasRequest{Name: "m", Alias: "x"}); err != nil {
		t.Fatal(err)
	}
	if res, err := c.ListModels(t.Context(), &pb.ListModelsRequest{}); err != nil || len(res.GetModels()) != 1 {
		t.Fatalf("%v, %v", res, err)
	}
	r.lock(func() {
		r.apply = func(*pb.Command) (*pb.Result, error) {
			return &pb.Result{Code: pb.ResultCode_RESULT_CODE_ALREADY_EXISTS, Message: "m 1"}, nil
		}
	})
	_, err = c.Register(t.Context(), &pb.RegisterRequest{Model: m})
	wantIs(t, err, hastate.ErrAlreadyExists)
}

// A voter that lost its data hears so without a leader, too: it would wait for one that cannot come
// if most have lost theirs.
func TestPeer_JoinWithoutData(t *testing.T) {
	r := newRig(t, "n1")
	r.lock(func() {
		r.rstate, r.leader = raft.Follower, ""
		r.members = []*pb.Member{
			{NodeId: "n1", Role: pb.MemberRole_MEMBER_ROLE_VOTER},
			{NodeId: "n2", Role: pb.MemberRole_MEMBER_ROLE_VOTER},
		}
	})
	for id, want := range map[string]bool{"n2": true, "n4": false} {
		_, err := peerpb.NewPeerServiceClient(r.conn).Join(t.Context(), &peerpb.JoinRequest{
			NodeId:  id,
			Address: "h:1",
			Empty:   true,
		})
		if status.Code(err) != codes.Unavailable ||
			strings.Contains(err.Error(), "comes back without its data") != want {
			t.Errorf("%s: %v", id, err)
		}
	}
}

func TestPeer(t *testing.T) {
	r := newRig(t, "n1")
	c := peerpb.NewPeerServiceClient(r.conn)
	r.lock(func() { r.holders = map[string]Holder{"here": &fakeHolder{}} })
	if res, err := c.Canvass(t.Context(), &peerpb.CanvassRequest{Group: "here"}); err != nil || !res.GetPresent() {
		t.Fatalf("%v, %v", res, err)
	}
	if res, err := c.Canvass(t.Context(), &peerpb.CanvassRequest{Group: "x"}); err != nil || res.GetPresent() {
		t.Fatalf("%v, %v", res, err)
	}
	if res, err := c.Nominate(t.Context(), &peerpb.NominateRequest{Group: "x"}); err != nil ||
		res.GetConsent() ||
		res.GetReason() == "" {
		t.Fatalf("%v, %v", res, err)
	}
	// A group that is not here was not fenced here.
	if res, err := c.Fence(t.Context(), &peerpb.FenceRequest{Group: "x", Epoch: 5}); err != nil || res.GetFenced() {
		t.Fatalf("%v, %v", res, err)
	}
	if res, err := c.Fence(t.Context(), &peerpb.FenceRequest{Group: "here", Epoch: 5}); err != nil || !res.GetFenced() {
		t.Fatalf("%v, %v", res, err)
	}
	_, err := c.Granted(t.Context(), &peerpb.GrantedRequest{Group: &pb.Group{Name: "x"}})
	wantIs(t, err, hastate.ErrNotFound)
	if res, err := c.ReadIndex(t.Context(), &peerpb.ReadIndexRequest{}); err != nil || res.GetIndex() != 9 {
		t.Fatalf("%v, %v", res, err)
	}
	if res, err := c.Hello(t.Context(), &peerpb.HelloRequest{}); err != nil || res.GetNodeId() != "n1" {
		t.Fatalf("%v, %v", res, err)
	}
	res, err := c.Join(t.Context(), &peerpb.JoinRequest{NodeId: "n4", Address: "h:1"})
	if err != nil || res.GetClusterId() != "c1" {
		t.Fatalf("%v, %v", res, err)
	}
	r.lock(func() { r.rstate, r.leader = raft.Follower, "n2" })
	_, err = c.Join(t.Context(), &peerpb.JoinRequest{NodeId: "n4", Address: "h:1"})
	var nl *hastate.NotLeaderError
	if !errors.As(hastate.FromStatus(err), &nl) || nl.LeaderID != "n2" {
		t.Fatalf("the newcomer is not told who leads: %v", err)
	}
}

func TestHealth(t *testing.T) {
	r := newRig(t, "n2")
	c := healthpb.NewHealthClient(r.conn)
	is := func(name string, want healthpb.HealthCheckResponse_ServingStatus) {
		t.Helper()
		wait.Until(t, 10*time.Second, func() error {
			res, err := c.Check(t.Context(), &healthpb.HealthCheckRequest{Service: name})
			if err != nil {
				return err
			}
			if res.GetStatus() != want {
				return fmt.Errorf("%q is %v, want %v", name, res.GetStatus(), want)
			}
			return nil
		})
	}
	const up, down = healthpb.HealthCheckResponse_SERVING, healthpb.HealthCheckResponse_NOT_SERVING
	holder := &fakeHolder{holds: true}
	is("", up)
	is(HealthReady, up)
	is(HealthPrimary, down)
	r.lock(func() { r.holders = map[string]Holder{"default": holder} })
	serving(r)
	is(HealthPrimary, up)
	is(HealthPrimary+"/default", up)
	// The record alone is not enough: the holder's own lease counts.
	r.lock(func() { r.holders = map[string]Holder{"default": &fakeHolder{}} })
	for _, name := range []string{HealthPrimary, HealthPrimary + "/default"} { // at once
		res, err := c.Check(t.Context(), &healthpb.HealthCheckRequest{Service: name})
		if err != nil || res.GetStatus() != down {
			t.Fatalf("%s: %v, %v", name, res, err)
		}
	}
	r.lock(func() { r.rstate, r.leader = raft.Follower, "" })
	is(HealthReady, down)
	is("", up)
	r.lock(func() { r.leader, r.commit = "n1", 1000 })
	is(HealthReady, down)
	r.change(func(uint64) Event {
		r.applied = 900
		return Event{}
	})
	is(HealthReady, up)
}

// A watch is told of a lease that runs out, though nothing in the state changes then.
func TestHealth_Watch(t *testing.T) {
	r := newRig(t, "n2")
	r.lock(func() { r.holders = map[string]Holder{"default": &fakeHolder{holds: true}} })
	serving(r)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	stream, err := healthpb.NewHealthClient(r.conn).Watch(ctx, &healthpb.HealthCheckRequest{Service: HealthPrimary})
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []healthpb.HealthCheckResponse_ServingStatus{
		healthpb.HealthCheckResponse_SERVING, healthpb.HealthCheckResponse_NOT_SERVING,
	} {
		if res, err := stream.Recv(); err != nil || res.GetStatus() != want {
			t.Fatalf("%v, %v, want %v", res, err, want)
		}
		r.lock(func() { r.holders = map[string]Holder{"default": &fakeHolder{}} })
	}
}

func TestNew_EmptyConfig(t *testing.T) {
	if _, err := New(Config{}); err == nil {
		t.Error("an empty configuration was accepted")
	}
}

// A rollout that somebody has paused and forgotten leaves a group with two versions.
func TestCluster_StatusOfAPausedRollout(t *testing.T) {
	r := newRig(t, "n1")
	serving(r)
	for _, c := range []struct{ why, want string }{
		{"lunch", "is paused: lunch: resume it with 'hactl rollout resume default'"},
		{"", "is paused: no reason given: resume it with 'hactl rollout resume default'"},
	} {
		r.lock(func() {
			r.rollout = &pb.Rollout{
				Group:       "default",
				Target:      &pb.ModelRef{Name: "m", Version: "2"},
				Phase:       pb.RolloutPhase_ROLLOUT_PHASE_RUNNING,
				Paused:      true,
				PauseReason: c.why,
			}
		})
		res, err := pb.NewClusterServiceClient(r.conn).Status(t.Context(), &pb.StatusRequest{})
		all := strings.Join(res.GetProblems(), "\n")
		if err != nil || !strings.Contains(all, "group default: its rollout to m:2 "+c.want) {
			t.Errorf("%v: %s", err, all)
		}
	}
}
