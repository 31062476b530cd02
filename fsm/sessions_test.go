// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestBatchIsAtomic(t *testing.T) {
	m := newMachine(t)
	must(t, m, put("g", "a", "1"))
	before, revision := hashOf(t, m), m.Revision()
	r := apply(t, m, sessions(
		opPut(&pb.PutRequest{Session: &pb.Session{Group: "g", Id: "a", Value: []byte("2")}}),
		opPut(&pb.PutRequest{Session: &pb.Session{Group: "g", Id: "b", Value: []byte("2")}}),
		opDelete(&pb.DeleteRequest{Group: "g", Id: "a"}),
		opAppend(&pb.AppendRequest{Group: "g", Id: "b", Offset: 7, Data: []byte("x")})))
	want(t, r, codeConflict)
	if r.GetConflictKey() != "g/b" || len(r.GetSessions()) != 0 || m.Revision() != revision || hashOf(t, m) != before {
		t.Errorf("a refused batch left something: %v", r)
	}
	if n := m.state.Counts.Sessions["g"]; n != 1 {
		t.Errorf("%d sessions counted", n)
	}
	r = must(t, m, sessions(
		opAppend(&pb.AppendRequest{Group: "g", Id: "b", Data: []byte("12")}),
		opAppend(&pb.AppendRequest{Group: "g", Id: "b", Offset: 2, Data: []byte("34")}),
		opDelete(&pb.DeleteRequest{Group: "g", Id: "a"})))
	if r.GetSessions()[1].GetEndOffset() != 4 || !r.GetSessions()[2].GetDeleted() || m.Revision() != revision+3 {
		t.Errorf("batch: %v", r)
	}
	want(t, apply(t, m, sessions()), codeInvalid)
	want(
		t,
		apply(t, m, sessions(opDelete(&pb.DeleteRequest{
			Group: "g",
			Id:    "a",
		}), opDelete(&pb.DeleteRequest{Group: "h", Id: "a"}))),
		codeInvalid,
	)
}

func TestCountLimits(t *testing.T) {
	m := newMachine(t)
	must(t, m, put("g", "s", "v"))
	m.state.Counts.Sessions["g"] = hastate.MaxSessionsPerGroup
	want(t, apply(t, m, put("g", "t", "v")), codeLimit)
	must(t, m, put("g", "s", "w")) // Not a new one.
	want(t, apply(t, m, sessions(opAppend(&pb.AppendRequest{Group: "g", Id: "t"}))), codeLimit)
	for i := range hastate.MaxGroups - 1 {
		m.state.Counts.Sessions[fmt.Sprint("x", i)] = 1
	}
	want(t, apply(t, m, put("h", "t", "v")), codeLimit)
	m.state.Counts.Tables[state.TableGroups] = hastate.MaxGroups
	want(t, apply(t, m, report("new", "n1")), codeLimit)
	want(t, apply(t, m, configure("new", nil)), codeLimit)
	m.state.Counts.Tables[state.TableInstances] = maxInstances
	want(t, apply(t, m, report("new", "n1")), codeLimit)
	m.state.Counts.Tables[state.TableMembers] = maxMembers
	want(t, apply(t, m, setMember("n1")), codeLimit)
	m.state.Counts.Tables[state.TableModels] = hastate.MaxModelVersions
	want(t, apply(t, m, registerModel("m", "1", digestA)), codeLimit)
}

func TestListPages(t *testing.T) {
	m := newMachine(t)
	for i := range 30 {
		must(
			t,
			m,
			put("g", fmt.Sprintf("u%02d", i), "v"),
			put("h", fmt.Sprintf("u%02d", i), "v"),
			put("g", fmt.Sprintf("w%02d", i), "v"),
		)
		switch i {
		case 10:
			flush(t, m)
		case 20:
			flush(t, m)
			must(t, m, sessions(opDelete(&pb.DeleteRequest{Group: "g", Id: "u05"})))
		}
	}
	var got []string
	q := SessionQuery{Group: "g", Prefix: "u", Limit: 7, KeysOnly: true}
	for {
		page, err := m.Sessions(q)
		if err != nil || page.Revision != m.Revision() {
			t.Fatalf("page: %v, revision %d", err, page.Revision)
		}
		for _, x := range page.Sessions {
			got = append(got, x.GetId())
			if x.GetValue() != nil {
				t.Error("keys only, with a value")
			}
		}
		if page.Next == "" {
			break
		}
		q.After = page.Next
	}
	if len(got) != 29 || got[0] != "u00" || got[5] != "u06" || got[28] != "u29" {
		t.Errorf("ids %v", got)
	}
	if page, err := m.Sessions(SessionQuery{Group: "none"}); err != nil || len(page.Sessions) != 0 || page.Next != "" {
		t.Errorf("no sessions: %v, %v", page, err)
	}
}

func TestListPagesAreBoundedInBytes(t *testing.T) {
	m := newMachine(t)
	for i := range 50 {
		must(t, m, put("g", fmt.Sprintf("%02d", i), strings.Repeat("x", hastate.DefaultSessionValueBytes)))
	}
	for _, keysOnly := range []bool{false, true} { // values are read for both
		page, err := m.Sessions(SessionQuery{Group: "g", KeysOnly: keysOnly})
		if err != nil || len(page.Sessions) != maxPageBytes/hastate.DefaultSessionValueBytes || page.Next == "" {
			t.Errorf("keys only %v: %d sessions, next %q, %v", keysOnly, len(page.Sessions), page.Next, err)
		}
	}
}
