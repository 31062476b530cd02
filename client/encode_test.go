// SPDX-License-Identifier: Apache-2.0

package client

import (
	"errors"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// opsOf are all kinds of operations, of a group.
func opsOf(group string) []*pb.SessionOp {
	return []*pb.SessionOp{
		{
			Op: &pb.SessionOp_Put{
				Put: &pb.PutRequest{
					IfRevision: 7,
					Session: &pb.Session{
						Group:  group,
						Id:     "a",
						Value:  []byte("v"),
						Labels: map[string]string{"k": "v"},
					},
				},
			},
		},
		{Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: &pb.Session{Group: group, Id: "b"}, IfAbsent: true}}},
		{Op: &pb.SessionOp_Append{Append: &pb.AppendRequest{Group: group, Id: "c", Offset: 3, Data: []byte("d")}}},
		{Op: &pb.SessionOp_Delete{Delete: &pb.DeleteRequest{Group: group, Id: "d", Epoch: 4}}},
		{Op: &pb.SessionOp_Touch{Touch: &pb.TouchRequest{Group: group, Id: "e", TtlMs: 5}}},
	}
}

// What a node reads is what the caller gave, in the group of the Sessions.
func TestSessions_Encode(t *testing.T) {
	long := strings.Repeat("g", hastate.MaxNameBytes)
	for _, tc := range []struct{ sessions, given, sent string }{
		{"chat", "", "chat"},
		{"chat", "chat", "chat"},
		{long, "", long},
		{hastate.DefaultGroup, "", ""},
		{hastate.DefaultGroup, hastate.DefaultGroup, hastate.DefaultGroup},
	} {
		given := opsOf(tc.given)
		s := &Sessions{group: tc.sessions}
		encoded, err := s.encode(given)
		if err != nil {
			t.Fatal(err)
		}
		m := &pb.PipelineItem{Id: 3}
		m.ProtoReflect().SetUnknown(encoded)
		raw, err := proto.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		got := &pb.PipelineItem{}
		if err := proto.Unmarshal(raw, got); err != nil {
			t.Fatal(err)
		}
		if want := (&pb.PipelineItem{Id: 3, Ops: opsOf(tc.sent)}); !proto.Equal(got, want) {
			t.Errorf("%q among the sessions of %q: a node reads\n%v, want\n%v", tc.given, tc.sessions, got, want)
		}
		if !proto.Equal(&pb.PipelineItem{Ops: given}, &pb.PipelineItem{Ops: opsOf(tc.given)}) {
			t.Error("the caller's own operations were changed")
		}
	}
	if _, err := (&Sessions{group: "chat"}).encode(opsOf("other")[:1]); !errors.Is(err, hastate.ErrInvalid) {
		t.Errorf("an operation of another group gives %v", err)
	}
}

// The log has the token of a put only in its session.
func TestSessions_EncodeTokens(t *testing.T) {
	put := &pb.PutRequest{Session: &pb.Session{Id: "a", Epoch: 3}, Epoch: 9}
	for sessions, ops := range map[*Sessions][]*pb.SessionOp{
		new(Sessions):              {{Op: &pb.SessionOp_Put{Put: put}}},
		new(Sessions).WithEpoch(9): opsOf(""),
	} {
		encoded, err := sessions.encode(ops)
		var item pb.PipelineItem
		if err := errors.Join(err, proto.Unmarshal(encoded, &item)); err != nil {
			t.Fatal(err)
		}
		for _, op := range item.GetOps() {
			token := max(op.GetPut().GetSession().GetEpoch(), op.GetAppend().GetEpoch(),
				op.GetDelete().GetEpoch(), op.GetTouch().GetEpoch())
			if token != 9 || op.GetPut().GetEpoch() != 0 {
				t.Errorf("a node reads %v", op)
			}
		}
	}
	if put.GetSession().GetEpoch() != 3 {
		t.Error("the caller's session was changed")
	}
}
