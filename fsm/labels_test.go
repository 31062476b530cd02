// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// found returns the ids that a query finds in all its pages, and how many sessions it had to read.
func found(t *testing.T, m *Machine, q SessionQuery) (ids []string, read int) {
	t.Helper()
	m.inOrder(func() {
		for part := q; ; {
			part.After = m.index.scan(part, func(uint32, *entry) bool { read++; return true })
			if part.After == "" {
				return
			}
		}
	})
	for {
		page, err := m.Sessions(q)
		if err != nil {
			t.Fatal(err)
		}
		for _, x := range page.Sessions {
			ids = append(ids, x.GetId())
		}
		if q.After = page.Next; q.After == "" {
			return ids, read
		}
	}
}

func TestLabels_AQueryReadsFewSessions(t *testing.T) {
	const all = maxScan + 2*hastate.MaxBatchOps
	options := quiet(filepath.Join(t.TempDir(), "state.db"))
	m := open(t, options)
	defer func() { closeMachine(t, m) }()
	labeled := func(i int, user string) *pb.SessionOp {
		return opPut(&pb.PutRequest{Session: &pb.Session{
			Group: "g", Id: fmt.Sprintf("%05d", i), Labels: map[string]string{"user": user, "app": "chat"},
		}})
	}
	var ops []*pb.SessionOp
	for i := range all {
		ops = append(ops, labeled(i, fmt.Sprint(i%(maxScan+1))))
	}
	for batch := range slices.Chunk(ops, hastate.MaxBatchOps) {
		must(t, m, sessions(batch...))
	}
	check := func(when, want string, mostRead int) {
		t.Helper()
		q := SessionQuery{Group: "g", Labels: map[string]string{"user": "7", "app": "chat"}, Limit: 1}
		if ids, read := found(t, m, q); strings.Join(ids, " ") != want || read > mostRead {
			t.Errorf("%s: found %v by reading %d, want %s", when, ids, read, want)
		}
	}
	check("after the writes", "00007 08200", all/4)

	closeMachine(t, m)
	m = open(t, options)
	check("after a start", "00007 08200", all)
	check("after one query", "00007 08200", all/4)
	must(t, m, sessions(labeled(7, "8"), labeled(9, "7")))
	check("after a change", "00009 08200", all/4)
}

// A quota is replicated, so a node that has restarted must count as the others do.
func TestSessionUsage_IsTheSameAfterAStart(t *testing.T) {
	options := quiet(filepath.Join(t.TempDir(), "state.db"))
	m := open(t, options)
	defer func() { closeMachine(t, m) }()
	for _, size := range []int{0, 100, 128, 20_000} {
		must(t, m, sessions(opPut(&pb.PutRequest{Session: &pb.Session{
			Group: "g", Id: strings.Repeat("i", 1+size%256), Value: make([]byte, size), TtlMs: 1 << 40,
			Labels:   map[string]string{"empty": "", "long": strings.Repeat("l", 200)},
			Pointers: map[string]string{"kv": strings.Repeat("p", size%1024)},
		}})))
	}
	flush(t, m)
	must(t, m, put("g", "i", "rewritten"))
	before := m.SessionUsage("g")
	closeMachine(t, m)
	m = open(t, options)
	tally, err := m.CountSessions(SessionQuery{Group: "g", Prefix: "i"})
	if after := m.SessionUsage("g"); err != nil || !proto.Equal(before, after) || tally.Bytes != after.GetBytes() {
		t.Errorf("%v before, %v after, %+v when counted: %v", before, after, tally, err)
	}
}
