// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/snapshot"
)

// fakeNode answers as a cluster with one group "chat" would. Some names bring
// trouble: see trouble.
type fakeNode struct {
	pb.UnimplementedClusterServiceServer
	pb.UnimplementedGroupServiceServer
	pb.UnimplementedAuditServiceServer
	pb.UnimplementedModelServiceServer
	pb.UnimplementedSessionServiceServer
	id         string // n1, which leads, if it is empty
	leaderless bool
	// alone: n2 and n3 are voters, too, and do not answer.
	alone bool
	// lost its data: it is in no cluster.
	lost bool
	// groups are all that exist; nil: any that is asked for does.
	groups []string
	// movedTo is the epoch that the group has once a leader has been asked, 0: it stays.
	movedTo uint64
	// history is that of every group; nil: a switchover.
	history []*pb.Transition
	// drained lets a switchover of the group slow go on.
	drained chan struct{}
	// asked is called when that one begins; it may be nil.
	asked func()

	mu       sync.Mutex // guards all below
	group    *pb.Group
	model    *pb.ModelVersion
	alias    *pb.ModelAlias
	sessions map[string]*pb.Session
	revision uint64
	archive  []byte
	rollout  *pb.Rollout
	looks    int // at rollout
}

const digest = "sha256:0000000000000000000000000000000000000000000000000000000000000007"

func newFakeNode() *fakeNode {
	return &fakeNode{
		revision: 70,
		sessions: make(map[string]*pb.Session),
		archive:  newArchive(),
		group: &pb.Group{
			Name: "chat", Phase: pb.GroupPhase_GROUP_PHASE_SERVING, Holder: "n1", Epoch: 41, TtlMs: 1200, Revision: 68,
			Policy: &pb.GroupPolicy{TtlMs: 1200, DrainMs: 5000},
		},
		model: &pb.ModelVersion{
			Ref:    &pb.ModelRef{Name: "llama", Version: "v7", Digest: digest},
			Engine: "vllm",
			Uri:    "hf:org/llama",
		},
		alias: &pb.ModelAlias{Name: "llama", Alias: "champion", Version: "v7"},
	}
}

// newArchive is what SaveSnapshot sends.
func newArchive() []byte {
	state := bytes.NewBufferString("the state")
	header := &pb.ArchiveHeader{
		Format:        snapshot.Format,
		ClusterId:     "c-1",
		Index:         99,
		Term:          3,
		Revision:      70,
		StateBytes:    uint64(state.Len()),
		Backup:        true,
		CreatedUnixMs: time.Date(2026, 3, 1, 2, 0, 0, 0, time.UTC).UnixMilli(),
		Version:       "v0.1.0",
	}
	var archive bytes.Buffer
	if _, err := snapshot.WriteArchive(&archive, header, state); err != nil {
		panic(err)
	}
	return archive.Bytes()
}

// serve runs the node until the test ends and returns its address.
func (n *fakeNode) serve(tb interface {
	Cleanup(func())
	Fatal(...any)
}, opts ...grpc.ServerOption,
) string {
	listener, err := sockets.Listen("127.0.0.1:0")
	if err != nil {
		tb.Fatal(err)
	}
	server := grpc.NewServer(opts...)
	pb.RegisterAuditServiceServer(server, n)
	pb.RegisterClusterServiceServer(server, n)
	pb.RegisterGroupServiceServer(server, n)
	pb.RegisterModelServiceServer(server, n)
	pb.RegisterSessionServiceServer(server, n)
	served := make(chan error, 1)
	go func() { served <- server.Serve(listener) }()
	tb.Cleanup(func() {
		server.Stop()
		<-served
	})
	return listener.Addr().String()
}

// trouble is the error that a name brings.
func (n *fakeNode) trouble(name string) error {
	switch {
	case n.leaderless, name == "noleader":
		return hastate.ToStatus(&hastate.NotLeaderError{})
	case name == "unknown":
		return hastate.ToStatus(&hastate.OutcomeUnknownError{Reason: "leadership was lost"})
	case name == "paused":
		return hastate.ToStatus(fmt.Errorf("%w: the group is paused: resume it first", hastate.ErrPrecondition))
	case name == "missing", name != "" && n.groups != nil && !slices.Contains(n.groups, name):
		return hastate.ToStatus(fmt.Errorf("%w: nothing is called %q", hastate.ErrNotFound, name))
	}
	return nil
}

func (n *fakeNode) header() *pb.ReplyHeader {
	return &pb.ReplyHeader{ClusterId: "c-1", NodeId: cmp.Or(n.id, "n1"), Term: 3, Revision: n.revision}
}

func (n *fakeNode) primaryOf(group string) *pb.Primary {
	if group == "empty" {
		return &pb.Primary{Group: group, Phase: pb.GroupPhase_GROUP_PHASE_VACANT, Epoch: 12}
	}
	if n.leaderless { // for so long that the lease has run out
		return &pb.Primary{Group: group, Phase: pb.GroupPhase_GROUP_PHASE_SERVING, Epoch: 41}
	}
	return &pb.Primary{
		Group:      group,
		NodeId:     "n1",
		Address:    "10.0.0.1:8000",
		Epoch:      41,
		Phase:      pb.GroupPhase_GROUP_PHASE_SERVING,
		ValidForMs: 1000,
		Model:      n.model.GetRef(),
	}
}

// unlessLocal is the trouble of a read that one node can answer.
func (n *fakeNode) unlessLocal(level pb.ReadLevel, name string) error {
	if level == pb.ReadLevel_READ_LEVEL_LOCAL {
		return nil
	}
	return n.trouble(name)
}

func (n *fakeNode) members() []*pb.Member {
	if n.lost {
		return nil
	}
	if n.alone {
		return []*pb.Member{
			{NodeId: "n1", Role: pb.MemberRole_MEMBER_ROLE_VOTER, Reachable: true},
			{NodeId: "n2", Role: pb.MemberRole_MEMBER_ROLE_VOTER},
			{NodeId: "n3", Role: pb.MemberRole_MEMBER_ROLE_VOTER},
		}
	}
	return []*pb.Member{
		{
			NodeId:       "n1",
			Address:      "10.0.0.1:7001",
			Role:         pb.MemberRole_MEMBER_ROLE_VOTER,
			Leader:       true,
			Reachable:    true,
			AppliedIndex: 99,
			Version:      "v0.1.0",
		},
		{
			NodeId:              "n2",
			Address:             "10.0.0.2:7001",
			Role:                pb.MemberRole_MEMBER_ROLE_REPLICA,
			PromoteWhenCaughtUp: true,
			LastContactMs:       1500,
		},
	}
}

func (n *fakeNode) instances() []*pb.Instance {
	return []*pb.Instance{{
		Group:   "chat",
		NodeId:  "n1",
		Address: "10.0.0.1:8000",
		State:   pb.InstanceState_INSTANCE_STATE_READY,
		Model:   n.model.GetRef(),
		Engine:  "vllm 0.9",
		Tags:    &pb.InstanceTags{Priority: 5, Zone: "a"},
	}}
}

func (n *fakeNode) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	silent := problem.New(problem.Other, problem.Subject{}, "n2 was not heard from for 1.5s")
	n.mu.Lock()
	defer n.mu.Unlock()
	resp := &pb.StatusResponse{
		Header:         n.header(),
		RaftState:      "Follower",
		CommitIndex:    99,
		AppliedIndex:   99,
		Members:        n.members(),
		Groups:         []*pb.Group{proto.CloneOf(n.group)},
		Instances:      n.instances(),
		Primaries:      []*pb.Primary{n.primaryOf("chat")},
		Version:        "v0.1.0",
		UptimeMs:       61_000,
		Profile:        "lan",
		Problems:       []string{silent.String()},
		ProblemDetails: problem.Fold([]problem.Problem{silent}, nil),
	}
	if !n.leaderless {
		resp.RaftState, resp.LeaderId, resp.LeaderAddress = "Leader", "n1", "10.0.0.1:7001"
	}
	return resp, nil
}

func (n *fakeNode) ListMembers(_ context.Context, req *pb.ListMembersRequest) (*pb.ListMembersResponse, error) {
	return &pb.ListMembersResponse{Header: n.header(), Members: n.members()}, n.unlessLocal(req.GetLevel(), "")
}

func (n *fakeNode) AddMember(_ context.Context, req *pb.AddMemberRequest) (*pb.AddMemberResponse, error) {
	m := &pb.Member{
		NodeId:              req.GetNodeId(),
		Address:             req.GetAddress(),
		Role:                pb.MemberRole_MEMBER_ROLE_REPLICA,
		PromoteWhenCaughtUp: !req.GetReplica(),
	}
	return &pb.AddMemberResponse{Header: n.header(), Member: m}, n.trouble(req.GetNodeId())
}

func (n *fakeNode) RemoveMember(_ context.Context, req *pb.RemoveMemberRequest) (*pb.RemoveMemberResponse, error) {
	return &pb.RemoveMemberResponse{Header: n.header()}, n.trouble(req.GetNodeId())
}

func (n *fakeNode) PromoteMember(_ context.Context, req *pb.PromoteMemberRequest) (*pb.PromoteMemberResponse, error) {
	return &pb.PromoteMemberResponse{Header: n.header()}, n.trouble(req.GetNodeId())
}

func (n *fakeNode) DemoteMember(_ context.Context, req *pb.DemoteMemberRequest) (*pb.DemoteMemberResponse, error) {
	return &pb.DemoteMemberResponse{Header: n.header()}, n.trouble(req.GetNodeId())
}

func (n *fakeNode) TransferLeadership(
	_ context.Context,
	req *pb.TransferLeadershipRequest,
) (*pb.TransferLeadershipResponse, error) {
	return &pb.TransferLeadershipResponse{Header: n.header(), LeaderId: req.GetTo()}, n.trouble(req.GetTo())
}

func (n *fakeNode) SaveSnapshot(
	_ *pb.SaveSnapshotRequest,
	stream grpc.ServerStreamingServer[pb.SaveSnapshotResponse],
) error {
	for chunk := range slices.Chunk(n.archive, 7) {
		if err := stream.Send(&pb.SaveSnapshotResponse{Chunk: chunk}); err != nil {
			return err
		}
	}
	return nil
}

func (n *fakeNode) RestoreSnapshot(
	stream grpc.ClientStreamingServer[pb.RestoreSnapshotRequest, pb.RestoreSnapshotResponse],
) error {
	var got []byte
	for {
		msg, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return err
		}
		got = append(got, msg.GetChunk()...)
	}
	if string(got) != string(n.archive) {
		return hastate.ToStatus(fmt.Errorf("%w: the archive is damaged", hastate.ErrInvalid))
	}
	return stream.SendAndClose(&pb.RestoreSnapshotResponse{Header: n.header(), Records: 3})
}

func (n *fakeNode) GetPrimary(_ context.Context, req *pb.GetPrimaryRequest) (*pb.GetPrimaryResponse, error) {
	return &pb.GetPrimaryResponse{Header: n.header(), Primary: n.primaryOf(req.GetGroup())}, n.trouble(req.GetGroup())
}

func (n *fakeNode) GetGroup(_ context.Context, req *pb.GetGroupRequest) (*pb.GetGroupResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.movedTo != 0 && req.GetLevel() != pb.ReadLevel_READ_LEVEL_LOCAL {
		n.group.Epoch, n.group.Holder = n.movedTo, "n2"
	}
	g := proto.CloneOf(n.group)
	g.Name = req.GetGroup()
	return &pb.GetGroupResponse{
		Header:    n.header(),
		Group:     g,
		Instances: n.instances(),
		Primary:   n.primaryOf(g.GetName()),
	}, n.trouble(req.GetGroup())
}

func (n *fakeNode) ListGroups(context.Context, *pb.ListGroupsRequest) (*pb.ListGroupsResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	var groups []*pb.Group
	if n.groups == nil || len(n.groups) > 0 {
		groups = append(groups, proto.CloneOf(n.group))
	}
	for _, name := range n.groups {
		if name != n.group.GetName() {
			groups = append(groups, &pb.Group{Name: name})
		}
	}
	return &pb.ListGroupsResponse{
		Header:    n.header(),
		Groups:    groups,
		Instances: n.instances(),
		Primaries: []*pb.Primary{n.primaryOf("chat")},
	}, n.trouble("")
}

func (n *fakeNode) Watch(req *pb.WatchRequest, stream grpc.ServerStreamingServer[pb.WatchResponse]) error {
	sent := []*pb.WatchResponse{
		{Header: n.header(), Revision: 68, Group: n.group, Primary: n.primaryOf("chat")},
		{Header: n.header(), Revision: 69, Heartbeat: true, Primaries: []*pb.Primary{n.primaryOf("chat")}},
		{
			Header:     n.header(),
			Revision:   70,
			Group:      n.group,
			Primary:    n.primaryOf("empty"),
			Transition: transition("chat", "n2"),
		},
	}
	for _, m := range sent {
		if m.GetRevision() > req.GetAfterRevision() {
			if err := stream.Send(m); err != nil {
				return err
			}
		}
	}
	<-stream.Context().Done()
	return stream.Context().Err() // as a node does: a watch has no end of its own
}

func (n *fakeNode) Configure(_ context.Context, req *pb.ConfigureRequest) (*pb.ConfigureResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if req.GetPolicy() != nil {
		n.group.Policy = req.GetPolicy()
		n.group.TtlMs = req.GetPolicy().GetTtlMs()
	}
	if req.GetDesiredModel() != nil || req.GetClearDesiredModel() {
		n.group.DesiredModel = req.GetDesiredModel()
	}
	g, made := proto.CloneOf(n.group), n.trouble(req.GetGroup())
	g.Name = req.GetGroup()
	if errors.Is(hastate.FromStatus(made), hastate.ErrNotFound) {
		made = nil
	}
	return &pb.ConfigureResponse{Header: n.header(), Group: g}, made
}

func (n *fakeNode) DeleteGroup(_ context.Context, req *pb.DeleteGroupRequest) (*pb.DeleteGroupResponse, error) {
	if err := n.trouble(req.GetGroup()); err != nil {
		return nil, err
	}
	if req.GetGroup() == "chat" && !req.GetSessions() {
		return nil, hastate.ToStatus(fmt.Errorf("%w: group %q has sessions", hastate.ErrPrecondition, req.GetGroup()))
	}
	return &pb.DeleteGroupResponse{Header: n.header()}, nil
}

func transition(group, to string) *pb.Transition {
	tr := &pb.Transition{
		Group:         group,
		Number:        4,
		Kind:          pb.TransitionKind_TRANSITION_KIND_SWITCHOVER,
		Outcome:       pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING,
		From:          "n1",
		To:            to,
		EpochBefore:   41,
		Epoch:         52,
		Reason:        "kernel update",
		DetectedBy:    "operator",
		GrantedUnixMs: time.Date(2026, 3, 1, 2, 0, 0, 0, time.UTC).UnixMilli(),
		GrantMs:       12,
		PromoteMs:     340,
		ServeMs:       9,
	}
	if to == "bad" {
		tr.Outcome, tr.Detail = pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED, "promote timed out"
	}
	return tr
}

func (n *fakeNode) Switchover(ctx context.Context, req *pb.SwitchoverRequest) (*pb.SwitchoverResponse, error) {
	if req.GetTo() == "n9" {
		return nil, hastate.ToStatus(fmt.Errorf("%w: node %q has no instance of group %q: name one of n1, n2",
			hastate.ErrNotFound, req.GetTo(), req.GetGroup()))
	}
	if time.Until(time.UnixMilli(req.GetAtUnixMs())) > time.Minute { // a node waits, and looks for the group only then
		return nil, hastate.ToStatus(fmt.Errorf("%w: nobody waits that long in a test", hastate.ErrInvalid))
	}
	if req.GetGroup() == "stalled" {
		n.asked()
		return nil, n.trouble("unknown")
	}
	if req.GetGroup() == "slow" {
		if n.asked != nil {
			n.asked()
		}
		select {
		case <-n.drained:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	tr := transition(req.GetGroup(), req.GetTo())
	if req.GetReason() != "" {
		tr.Reason = req.GetReason()
	}
	return &pb.SwitchoverResponse{Header: n.header(), Transition: tr}, n.trouble(req.GetGroup())
}

func (n *fakeNode) CancelSwitchover(
	_ context.Context,
	req *pb.CancelSwitchoverRequest,
) (*pb.CancelSwitchoverResponse, error) {
	return &pb.CancelSwitchoverResponse{Header: n.header()}, n.trouble(req.GetGroup())
}

func (n *fakeNode) Failover(_ context.Context, req *pb.FailoverRequest) (*pb.FailoverResponse, error) {
	tr := transition(req.GetGroup(), req.GetTo())
	tr.Kind = pb.TransitionKind_TRANSITION_KIND_FORCED
	n.mu.Lock()
	defer n.mu.Unlock()
	if req.IfEpoch == nil || req.GetIfEpoch() != cmp.Or(n.movedTo, n.group.GetEpoch()) {
		return nil, hastate.ToStatus(fmt.Errorf("%w: the group has moved on since epoch %d",
			hastate.ErrPrecondition, req.GetIfEpoch()))
	}
	return &pb.FailoverResponse{Header: n.header(), Transition: tr}, n.trouble(req.GetGroup())
}

func (n *fakeNode) Pause(_ context.Context, req *pb.PauseRequest) (*pb.PauseResponse, error) {
	return &pb.PauseResponse{Header: n.header()}, n.trouble(req.GetGroup())
}

func (n *fakeNode) Resume(_ context.Context, req *pb.ResumeRequest) (*pb.ResumeResponse, error) {
	return &pb.ResumeResponse{Header: n.header()}, n.trouble(req.GetGroup())
}

func (n *fakeNode) History(_ context.Context, req *pb.HistoryRequest) (*pb.HistoryResponse, error) {
	all := n.history
	if all == nil {
		all = []*pb.Transition{transition(req.GetGroup(), "n2")}
	}
	return &pb.HistoryResponse{Header: n.header(), Transitions: all}, n.unlessLocal(req.GetLevel(), req.GetGroup())
}

func (n *fakeNode) Register(_ context.Context, req *pb.RegisterRequest) (*pb.RegisterResponse, error) {
	if req.GetModel().GetRef().GetVersion() == "v7" && req.GetModel().GetRef().GetDigest() != digest {
		return nil, hastate.ToStatus(fmt.Errorf("%w: llama:v7 has another digest", hastate.ErrAlreadyExists))
	}
	return &pb.RegisterResponse{Header: n.header(), Model: req.GetModel()}, nil
}

func (n *fakeNode) GetModel(_ context.Context, req *pb.GetModelRequest) (*pb.GetModelResponse, error) {
	if req.GetName() != "llama" || (req.GetVersion() != "v7" && req.GetAlias() != "champion") {
		return nil, n.trouble("missing")
	}
	return &pb.GetModelResponse{Header: n.header(), Model: n.model, Aliases: []string{"champion"}}, nil
}

func (n *fakeNode) ListModels(context.Context, *pb.ListModelsRequest) (*pb.ListModelsResponse, error) {
	return &pb.ListModelsResponse{
		Header:  n.header(),
		Models:  []*pb.ModelVersion{n.model},
		Aliases: []*pb.ModelAlias{n.alias},
	}, nil
}

func (n *fakeNode) SetAlias(_ context.Context, req *pb.SetAliasRequest) (*pb.SetAliasResponse, error) {
	if req.GetIfVersion() != "" && req.GetIfVersion() != "v7" {
		return nil, hastate.ToStatus(&hastate.ConflictError{Key: "llama@champion", Reason: "it points to v7"})
	}
	return &pb.SetAliasResponse{
		Header: n.header(),
		Alias:  &pb.ModelAlias{Name: req.GetName(), Alias: req.GetAlias(), Version: req.GetVersion()},
	}, nil
}

func (n *fakeNode) DeleteAlias(_ context.Context, req *pb.DeleteAliasRequest) (*pb.DeleteAliasResponse, error) {
	return &pb.DeleteAliasResponse{Header: n.header()}, n.trouble(req.GetAlias())
}

func (n *fakeNode) ListAudit(context.Context, *pb.ListAuditRequest) (*pb.ListAuditResponse, error) {
	return &pb.ListAuditResponse{}, nil
}
