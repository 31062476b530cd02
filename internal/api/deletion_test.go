// SPDX-License-Identifier: Apache-2.0

package api

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// deletable has a group whose primary is long gone, with a session.
func deletable(t *testing.T) *rig {
	t.Helper()
	r := newRig(t, "n1")
	r.putGroup(
		&pb.Group{
			Name:      "caht",
			Phase:     pb.GroupPhase_GROUP_PHASE_SERVING,
			Holder:    "n9",
			Epoch:     40,
			TtlMs:     1000,
			LastRenew: 50,
		},
		nil,
	)
	r.putSession(&pb.Session{Group: "caht", Id: "s"})
	r.clock.Advance(time.Minute)
	r.lock(func() {
		r.members = []*pb.Member{{NodeId: "n1", Version: "v1"}, {NodeId: "n2", Version: "v0"}} // versions do not matter
		r.instances = []*pb.Instance{{Group: "caht", NodeId: "n9"}}
	})
	return r
}

func TestDeleteGroup_Commands(t *testing.T) {
	r := deletable(t)
	c := pb.NewGroupServiceClient(r.conn)
	_, err := c.DeleteGroup(t.Context(), &pb.DeleteGroupRequest{
		Group:    "caht",
		Sessions: true,
		Request:  &pb.RequestId{Client: 1, Seq: 2},
	})
	if err != nil {
		t.Fatal(err)
	}
	want := []*pb.Command{
		{Op: &pb.Command_RemoveInstance{RemoveInstance: &pb.RemoveInstance{Group: "caht", NodeId: "n9"}}},
		{
			Op: &pb.Command_Sessions{
				Sessions: &pb.SessionOps{
					Ops: []*pb.SessionOp{{Op: &pb.SessionOp_Delete{Delete: &pb.DeleteRequest{Group: "caht", Id: "s"}}}},
				},
			},
		},
		{
			Request: &pb.RequestId{Client: 1, Seq: 2},
			Op:      &pb.Command_DeleteGroup{DeleteGroup: &pb.DeleteGroup{Group: "caht", IfEpoch: 40, IfLastRenew: 50}},
		},
	}
	if len(r.commands) != len(want) {
		t.Fatalf("proposed %v", r.commands)
	}
	for i := range want {
		if !proto.Equal(r.commands[i], want[i]) {
			t.Errorf("command %d is %v, want %v", i, r.commands[i], want[i])
		}
	}
}

// Nothing is taken away from a group that stays.
func TestDeleteGroup_Refused(t *testing.T) {
	instanceAt := func(r *rig, node string) { r.instances = []*pb.Instance{{Group: "caht", NodeId: node}} }
	for why, change := range map[string]func(*rig){
		"use --sessions":              func(*rig) {},
		"n9 may still be the primary": func(r *rig) { r.stored = r.clock.Now() },
		"hactl rollout abort caht": func(r *rig) {
			r.rollout = &pb.Rollout{Group: "caht", Phase: pb.RolloutPhase_ROLLOUT_PHASE_RUNNING}
		},
		"has an instance at n1: start": func(r *rig) {
			instanceAt(r, "n1")
			r.holders = map[string]Holder{"caht": &fakeHolder{}}
		},
		"hactl member remove n2":            func(r *rig) { instanceAt(r, "n2") },
		"even the default group":            nil,
		"group \"nope\" does not exist: it": nil,
		"records the removed keys":          nil,
		"client and seq must not be 0":      nil,
	} {
		r := deletable(t)
		req, is := &pb.DeleteGroupRequest{Group: "caht", Sessions: why != "use --sessions"}, hastate.ErrPrecondition
		switch {
		case change != nil:
			r.lock(func() { change(r) })
		case strings.Contains(why, "nope"):
			req.Group, is = "nope", hastate.ErrNotFound
		case strings.Contains(why, "removed keys"):
			req.Group, is = "hastate-fleet", hastate.ErrInvalid
		case strings.Contains(why, "seq"):
			req.Request, is = &pb.RequestId{Seq: 2}, hastate.ErrInvalid
		default:
			req.Group, is = "", hastate.ErrInvalid
		}
		_, err := pb.NewGroupServiceClient(r.conn).DeleteGroup(t.Context(), req)
		wantIs(t, err, is)
		if !strings.Contains(err.Error(), why) {
			t.Errorf("%q: %v", why, err)
		}
		if len(r.commands) > 0 {
			t.Errorf("%q: proposed %v", why, r.commands)
		}
	}
}

// Who looks for the reason finds what to do.
func TestStatus_GroupWithoutInstances(t *testing.T) {
	r := deletable(t) // as after a restore: the record has a holder
	r.putGroup(&pb.Group{Name: "typo", Phase: pb.GroupPhase_GROUP_PHASE_VACANT}, nil)
	r.lock(func() { r.instances = nil })
	res, err := pb.NewClusterServiceClient(r.conn).Status(t.Context(), &pb.StatusRequest{})
	for _, args := range []string{"caht --sessions", "typo"} {
		if err != nil || !strings.Contains(strings.Join(res.GetProblems(), "\n"), "'hactl group delete "+args+"'") {
			t.Errorf("problems %q, %v", res.GetProblems(), err)
		}
	}
}

func TestWatch_DeletedGroup(t *testing.T) {
	r := newRig(t, "n1")
	serving(r)
	w, err := pb.NewGroupServiceClient(r.conn).Watch(timed(t), &pb.WatchRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if first := nextChange(t, w); first.GetDeleted() {
		t.Fatalf("the group is there: %v", first)
	}
	r.change(func(rev uint64) Event {
		delete(r.groups, "default")
		return Event{
			Group:   &pb.Group{Name: "default", Phase: pb.GroupPhase_GROUP_PHASE_VACANT, Epoch: 40, Revision: rev},
			Removed: true,
		}
	})
	got := nextChange(t, w)
	if !got.GetDeleted() || got.GetPrimary().GetEpoch() != 40 || got.GetPrimary().GetNodeId() != "" {
		t.Errorf("the deletion is told as %v", got)
	}
}
