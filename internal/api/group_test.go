// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// serving makes a group with a primary on n2.
func serving(r *rig) *pb.Group {
	g := &pb.Group{
		Name:      "default",
		Phase:     pb.GroupPhase_GROUP_PHASE_SERVING,
		Holder:    "n2",
		Epoch:     40,
		TtlMs:     1000,
		LastRenew: 50,
	}
	r.putGroup(g, nil)
	r.change(func(uint64) Event {
		r.instances = []*pb.Instance{
			{Group: "default", NodeId: "n1", Address: "other:1"},
			{Group: "default", NodeId: "n2", Address: "addr:2", Model: &pb.ModelRef{Name: "m"}},
		}
		return Event{Instance: r.instances[1]}
	})
	return g
}

func wantIs(tb testing.TB, err, target error) {
	tb.Helper()
	if got := hastate.FromStatus(err); !errors.Is(got, target) {
		tb.Fatalf("got error %v, want %v", err, target)
	}
}

func wantCode(tb testing.TB, err error, code codes.Code) {
	tb.Helper()
	if status.Code(err) != code {
		tb.Fatalf("got error %v, want code %v", err, code)
	}
}

// A holder that has missed a renewal may be lost long before its lease is over.
func TestOverdue(t *testing.T) {
	r := newRig(t, "n1")
	g := serving(r)
	r.clock.Advance(10 * time.Second)
	for age, want := range map[time.Duration][2]bool{
		election.Fast.Renew: {false, false}, 3 * election.Fast.Renew: {true, false}, 5 * time.Second: {true, true},
	} {
		r.lock(func() { r.stored = r.clock.Now().Add(-age) })
		if late, over := r.services.Overdue(g); late != want[0] || over != want[1] || over != r.services.RunOut(g) {
			t.Errorf("after %v: late %v, over %v", age, late, over)
		}
	}
}

func TestGroup_GetPrimary(t *testing.T) {
	r := newRig(t, "n1")
	c := pb.NewGroupServiceClient(r.conn)
	_, err := c.GetPrimary(t.Context(), &pb.GetPrimaryRequest{})
	wantIs(t, err, hastate.ErrNotFound)
	if !strings.Contains(err.Error(), "hactl group set default") {
		t.Fatalf("the error does not say what to do: %v", err)
	}
	serving(r)
	r.clock.Advance(10 * time.Second)
	r.lock(func() { r.stored = r.clock.Now().Add(-300 * time.Millisecond) })
	res, err := c.GetPrimary(t.Context(), &pb.GetPrimaryRequest{})
	if err != nil {
		t.Fatal(err)
	}
	p := res.GetPrimary()
	if p.GetNodeId() != "n2" || p.GetAddress() != "addr:2" || p.GetEpoch() != 40 || p.GetModel().GetName() != "m" {
		t.Fatalf("primary %v", p)
	}
	want := uint32((election.HolderTTL(time.Second) - 300*time.Millisecond).Milliseconds())
	if p.GetValidForMs() != want {
		t.Fatalf("valid for %d ms, want %d", p.GetValidForMs(), want)
	}
	h := res.GetHeader()
	if h.GetClusterId() != "c1" || h.GetNodeId() != "n1" || h.GetTerm() != 7 || h.GetRevision() != 2 {
		t.Fatalf("header %v", h)
	}
	if res.GetStaleness() != nil || r.reads != 2 {
		t.Fatalf("%d linearizable reads, staleness %v", r.reads, res.GetStaleness())
	}
	r.clock.Advance(2 * time.Second)
	r.lock(func() { r.rstate, r.readErr = raft.Follower, &hastate.NotLeaderError{} })
	res, err = c.GetPrimary(t.Context(), &pb.GetPrimaryRequest{Level: pb.ReadLevel_READ_LEVEL_LOCAL})
	if err != nil {
		t.Fatal(err)
	}
	if p := res.GetPrimary(); p.GetNodeId() != "" || p.GetAddress() != "" || p.GetEpoch() != 40 {
		t.Fatalf("a primary whose lease has run out here is named: %v", p)
	}
	list, err := c.ListGroups(t.Context(), &pb.ListGroupsRequest{Level: pb.ReadLevel_READ_LEVEL_LOCAL})
	if err != nil || len(list.GetPrimaries()) != 1 || list.GetPrimaries()[0].GetNodeId() != "" {
		t.Fatalf("the list names a primary whose lease has run out here: %v, %v", list, err)
	}
	if res.GetPrimary().GetValidForMs() != 0 || res.GetStaleness() == nil || res.GetStaleness().GetLeaderKnown() {
		t.Fatalf("old local answer %v", res)
	}
	_, err = c.GetPrimary(t.Context(), &pb.GetPrimaryRequest{})
	wantIs(t, err, hastate.ErrNoLeader)
	_, err = c.GetPrimary(t.Context(), &pb.GetPrimaryRequest{Level: 99})
	wantIs(t, err, hastate.ErrInvalid)
	// Vacant: nobody is named.
	r.putGroup(&pb.Group{Name: "default", Phase: pb.GroupPhase_GROUP_PHASE_VACANT, Epoch: 40, TtlMs: 1000}, nil)
	res, err = c.GetPrimary(t.Context(), &pb.GetPrimaryRequest{Level: pb.ReadLevel_READ_LEVEL_LOCAL})
	if err != nil || res.GetPrimary().GetNodeId() != "" || res.GetPrimary().GetEpoch() != 40 {
		t.Fatalf("vacant: %v, %v", res, err)
	}
}

// The election of a leader would end a lease that is shorter than the profile's.
func TestGroup_ConfigureLease(t *testing.T) {
	r := newRig(t, "n1") // with profile fast
	r.putGroup(&pb.Group{Name: "old", Policy: &pb.GroupPolicy{TtlMs: 300}}, nil)
	r.putGroup(&pb.Group{Name: "new"}, nil)
	for _, c := range []struct {
		group string
		ttl   uint32
		ok    bool
	}{
		{"new", 0, true},
		{"new", 580, true},
		{"new", hastate.MaxTTLMillis, true},
		{"new", 579, false},
		{"new", hastate.MaxTTLMillis + 1, false},
		{"old", 300, true},
		{"old", 301, false}, // something else is changed
	} {
		_, err := pb.NewGroupServiceClient(r.conn).Configure(t.Context(), &pb.ConfigureRequest{
			Group:  c.group,
			Policy: &pb.GroupPolicy{TtlMs: c.ttl, MaxLag: 3},
		})
		if c.ok != (err == nil) ||
			err != nil && !strings.Contains(err.Error(), "with profile fast it must be 580ms to 1m0s") {
			t.Errorf("%d ms for group %s: %v", c.ttl, c.group, err)
		}
	}
}

func TestGroup_Configure(t *testing.T) {
	r := newRig(t, "n1")
	c := pb.NewGroupServiceClient(r.conn)
	serving(r)
	for name, req := range map[string]*pb.ConfigureRequest{
		"ttl":     {Policy: &pb.GroupPolicy{TtlMs: hastate.MaxTTLMillis + 1}},
		"both":    {DesiredModel: &pb.ModelRef{Name: "m", Version: "1"}, ClearDesiredModel: true},
		"digest":  {DesiredModel: &pb.ModelRef{Name: "m", Version: "1", Digest: "md5:1"}},
		"model":   {DesiredModel: &pb.ModelRef{Name: "m"}},
		"request": {Request: &pb.RequestId{Client: 1}},
		"name":    {Group: "a\x00b"},
		"space":   {Group: "a b"},
		"slash":   {Group: "a/b"},
	} {
		if _, err := c.Configure(t.Context(), req); status.Code(err) != codes.InvalidArgument {
			t.Errorf("%s: %v", name, err)
		}
	}
	if len(r.commands) != 0 {
		t.Fatalf("bad requests were proposed: %v", r.commands)
	}
	res, err := c.Configure(t.Context(), &pb.ConfigureRequest{
		Request: &pb.RequestId{Client: 1, Seq: 2},
		Policy:  &pb.GroupPolicy{MaxLag: 3},
	})
	if err != nil || res.GetGroup().GetName() != "default" {
		t.Fatalf("%v, %v", res, err)
	}
	cmd := r.commands[0]
	if cmd.GetRequest().GetSeq() != 2 ||
		cmd.GetConfigureGroup().GetGroup() != "default" ||
		cmd.GetConfigureGroup().GetPolicy().GetMaxLag() != 3 {
		t.Fatalf("proposed %v", cmd)
	}
	if r.deadline <= 0 || r.deadline > rpc.DefaultDeadline {
		t.Fatalf("the call had %v left", r.deadline)
	}
	_, err = c.Configure(t.Context(), &pb.ConfigureRequest{Policy: &pb.GroupPolicy{DrainMs: hastate.MaxDrainMillis}})
	wantIs(t, err, nil)
	_, err = c.Configure(t.Context(), &pb.ConfigureRequest{
		Policy: &pb.GroupPolicy{DrainMs: hastate.MaxDrainMillis + 1},
	})
	wantIs(t, err, hastate.ErrLimit)
	r.lock(func() {
		r.apply = func(*pb.Command) (*pb.Result, error) {
			return &pb.Result{Code: pb.ResultCode_RESULT_CODE_NOT_FOUND, Message: "group x"}, nil
		}
	})
	_, err = c.Pause(t.Context(), &pb.PauseRequest{Group: "x"})
	wantIs(t, err, hastate.ErrNotFound)
	_, err = c.Resume(t.Context(), &pb.ResumeRequest{Group: "x"})
	wantIs(t, err, hastate.ErrNotFound)
	_, err = c.Pause(t.Context(), &pb.PauseRequest{Group: "x", Reason: strings.Repeat("x", 300)})
	wantIs(t, err, hastate.ErrLimit)
}

// A group that serves is moved to another model by a rollout, not by all standbys at once.
func TestGroup_ConfigureModel(t *testing.T) {
	one, two := &pb.ModelRef{
		Name:    "m",
		Version: "1",
		Digest:  "sha256:" + strings.Repeat("1", 64),
	}, &pb.ModelRef{Name: "m", Version: "2", Digest: "sha256:" + strings.Repeat("2", 64)}
	for name, c := range map[string]struct {
		shows, wants, set *pb.ModelRef
		standby, vacant   bool
		refused           bool
	}{
		"first model":                     {set: two, standby: true},
		"what it has":                     {shows: one, set: one, standby: true},
		"what it has, without the digest": {shows: one, set: &pb.ModelRef{Name: "m", Version: "1"}, standby: true},
		"another":                         {shows: one, wants: one, set: two, standby: true, refused: true},
		"another, nothing was wanted":     {shows: one, set: two, standby: true, refused: true},
		"another, without the digest": {
			shows:   one,
			set:     &pb.ModelRef{Name: "m", Version: "2"},
			standby: true,
			refused: true,
		},
		"another, the primary shows none":  {wants: one, set: two, standby: true, refused: true},
		"what is wanted already":           {shows: one, wants: two, set: two, standby: true},
		"there is no standby":              {shows: one, wants: one, set: two},
		"nobody serves":                    {shows: one, wants: one, set: two, standby: true, vacant: true},
		"a way out of a model that is bad": {shows: one, wants: two, set: one, standby: true},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, "n1")
			r.lock(func() {
				g := &pb.Group{
					Name:         "default",
					Phase:        pb.GroupPhase_GROUP_PHASE_SERVING,
					Holder:       "n1",
					Epoch:        5,
					DesiredModel: c.wants,
				}
				if c.vacant {
					g.Phase, g.Holder = pb.GroupPhase_GROUP_PHASE_VACANT, ""
				}
				r.groups["default"], r.instances = g, []*pb.Instance{{Group: "default", NodeId: "n1", Model: c.shows}}
				if c.standby {
					r.instances = append(r.instances, &pb.Instance{Group: "default", NodeId: "n2", Model: one})
				}
			})
			_, err := pb.NewGroupServiceClient(r.conn).Configure(t.Context(), &pb.ConfigureRequest{DesiredModel: c.set})
			if !c.refused {
				if err != nil || len(r.commands) != 1 {
					t.Fatalf("%v, proposed %v", err, r.commands)
				}
				return
			}
			if status.Code(err) != codes.FailedPrecondition ||
				!strings.Contains(err.Error(), "hactl rollout start default m:2") ||
				len(r.commands) != 0 {
				t.Fatalf("%v, proposed %v", err, r.commands)
			}
		})
	}
}

// A model that no server could prove to have would leave the group without a candidate.
func TestConfigure_ModelThatNobodyShows(t *testing.T) {
	const ready, live = pb.InstanceState_INSTANCE_STATE_READY, pb.InstanceState_INSTANCE_STATE_LIVE
	started := &pb.ModelRef{Name: "m", Version: "1"} // the node knows no digest of that
	for _, c := range []struct {
		state      pb.InstanceState
		shows      *pb.ModelRef
		registered bool
		want       codes.Code
		code       condition.Code
	}{
		{state: ready, want: codes.FailedPrecondition},
		{state: ready, shows: started, want: codes.FailedPrecondition},
		{state: ready, shows: started, registered: true, want: codes.OK}, // just now: it will
		{state: ready, code: condition.OnDemand, want: codes.OK},
		{state: live, want: codes.OK}, // it may load that yet
	} {
		state, want := c.state, c.want
		r := newRig(t, "n1")
		r.lock(func() {
			r.groups["default"] = &pb.Group{Name: "default"}
			r.instances = []*pb.Instance{
				{Group: "default", NodeId: "n1", State: state, Model: c.shows, Code: c.code.Field()},
			}
			if c.registered {
				r.models = []*pb.ModelVersion{{Ref: versionOf("1")}}
			}
		})
		_, err := pb.NewGroupServiceClient(r.conn).Configure(t.Context(), &pb.ConfigureRequest{
			DesiredModel: &pb.ModelRef{Name: "m", Version: "1", Digest: "sha256:" + strings.Repeat("a", 64)},
		})
		if status.Code(err) != want || err != nil && !strings.Contains(err.Error(), "--instance-version m:1") {
			t.Errorf("%v: %v", state, err)
		}
	}
}

func TestGroup_MoveIsForwardedOnce(t *testing.T) {
	leader, follower := newRig(t, "n1"), newRig(t, "n2")
	serving(leader)
	follower.follow(leader, "n1")
	c := pb.NewGroupServiceClient(follower.conn)
	res, err := c.Switchover(t.Context(), &pb.SwitchoverRequest{
		To:       "n3",
		Reason:   "why",
		AtUnixMs: time.Now().Add(30 * time.Millisecond).UnixMilli(),
	})
	if err != nil || res.GetTransition().GetTo() != "n3" || res.GetHeader().GetNodeId() != "n1" {
		t.Fatalf("%v, %v", res, err)
	}
	if _, err = c.Failover(t.Context(), &pb.FailoverRequest{Force: true}); err != nil {
		t.Fatal(err)
	}
	_, err = c.Failover(t.Context(), &pb.FailoverRequest{To: "n3", Reason: "why", IfEpoch: proto.Uint64(0)})
	if err != nil {
		t.Fatal(err)
	}
	leader.lock(func() {
		if strings.Join(leader.moves,
			"; ") != "switchover default n3 why; failover force=true default  ; "+
			"failover force=false if=0 default n3 why" {
			t.Errorf("the leader did %q", leader.moves)
		}
	})
	// Errors keep their meaning on the way.
	_, err = c.Switchover(t.Context(), &pb.SwitchoverRequest{Group: "nope"})
	wantIs(t, err, hastate.ErrNotFound)
	// Two nodes that take each other for the leader: no circle.
	leader.follow(follower, "n2")
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err = c.Failover(ctx, &pb.FailoverRequest{}); err == nil {
		t.Fatal("a call was answered without a leader")
	}
	follower.lock(func() {
		if len(follower.moves) != 0 {
			t.Errorf("the follower did %q", follower.moves)
		}
	})
}

func TestGroup_SwitchoverAt(t *testing.T) {
	r := newRig(t, "n1")
	serving(r)
	c := pb.NewGroupServiceClient(r.conn)
	_, err := c.Switchover(t.Context(), &pb.SwitchoverRequest{AtUnixMs: time.Now().Add(25 * time.Hour).UnixMilli()})
	wantIs(t, err, hastate.ErrInvalid)
	_, err = c.Switchover(t.Context(), &pb.SwitchoverRequest{AtUnixMs: -1})
	wantIs(t, err, hastate.ErrInvalid)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	_, err = c.Switchover(ctx, &pb.SwitchoverRequest{AtUnixMs: time.Now().Add(time.Hour).UnixMilli()})
	wantIs(t, err, hastate.ErrInvalid)
	if _, err = c.Switchover(t.Context(), &pb.SwitchoverRequest{AtUnixMs: 1}); err != nil {
		t.Fatalf("a time in the past means now: %v", err)
	}
}

func TestGroup_History(t *testing.T) {
	r := newRig(t, "n1")
	serving(r)
	r.history = []*pb.Transition{{Number: 2}, {Number: 1}}
	c := pb.NewGroupServiceClient(r.conn)
	res, err := c.History(t.Context(), &pb.HistoryRequest{})
	if err != nil || len(res.GetTransitions()) != 2 {
		t.Fatalf("%v, %v", res, err)
	}
	_, err = c.History(t.Context(), &pb.HistoryRequest{Limit: 1000})
	wantIs(t, err, hastate.ErrLimit)
	got, err := c.GetGroup(t.Context(), &pb.GetGroupRequest{})
	if err != nil || len(got.GetInstances()) != 2 || got.GetPrimary().GetNodeId() != "n2" {
		t.Fatalf("%v, %v", got, err)
	}
	all, err := c.ListGroups(t.Context(), &pb.ListGroupsRequest{})
	if err != nil || len(all.GetGroups()) != 1 {
		t.Fatalf("%v, %v", all, err)
	}
}

// What one node has can be had when nobody leads.
func TestLocal_WithoutALeader(t *testing.T) {
	r := newRig(t, "n1")
	serving(r)
	r.history = []*pb.Transition{{Number: 1}}
	r.lock(func() {
		r.leader, r.rstate, r.readErr = "", raft.Candidate, &hastate.NotLeaderError{}
		r.members = []*pb.Member{{NodeId: "n1"}}
	})
	groups, cluster := pb.NewGroupServiceClient(r.conn), pb.NewClusterServiceClient(r.conn)
	history, err := groups.History(t.Context(), &pb.HistoryRequest{Level: pb.ReadLevel_READ_LEVEL_LOCAL})
	if err != nil || len(history.GetTransitions()) != 1 {
		t.Errorf("%v, %v", history, err)
	}
	members, err := cluster.ListMembers(t.Context(), &pb.ListMembersRequest{Level: pb.ReadLevel_READ_LEVEL_LOCAL})
	if err != nil || len(members.GetMembers()) != 1 {
		t.Errorf("%v, %v", members, err)
	}
	_, err = groups.History(t.Context(), &pb.HistoryRequest{})
	wantIs(t, err, hastate.ErrNoLeader)
}
