// SPDX-License-Identifier: Apache-2.0

package state_test

import (
	"strings"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestQuota(t *testing.T) {
	m := newMachine(t)
	value := func(n int) string { return strings.Repeat("x", n) }
	quota := func(bytes uint64) { must(t, m, configure("g", &pb.GroupPolicy{SessionQuotaBytes: bytes})) }
	used := func() uint64 { return m.SessionUsage("g").GetBytes() }
	putOp := func(id string, n int) *pb.SessionOp { return put("g", id, value(n)).GetSessions().GetOps()[0] }
	deleteOp := func(id string) *pb.SessionOp { return opDelete(&pb.DeleteRequest{Group: "g", Id: id}) }

	must(t, m, put("g", "a", value(1000)))
	one := used()
	quota(2 * one)
	must(t, m, put("g", "b", value(1000)))
	for name, cmd := range map[string]*pb.Command{
		"a new session":  put("g", "c", ""),
		"a longer value": put("g", "a", value(1001)),
		"an append":      sessions(opAppend(&pb.AppendRequest{Group: "g", Id: "a", Offset: 1000, Data: []byte("x")})),
		"a label": sessions(opAppend(&pb.AppendRequest{
			Group: "g", Id: "a", Offset: 1000, Labels: map[string]string{"user": "ann"},
		})),
		"a batch that grows": sessions(deleteOp("a"), putOp("c", 1001)),
	} {
		r := want(t, apply(t, m, cmd), codeLimit)
		if r.GetLimitMaximum() != 2*one || r.GetLimitActual() <= 2*one || used() != 2*one {
			t.Errorf("%s: %v, and %d bytes are used", name, r, used())
		}
	}
	must(t, m, put("other", "c", value(5000)))

	// All that adds nothing passes, even far above the quota, and although its numbers get longer.
	quota(1)
	must(t, m, sessions(opTouch(&pb.TouchRequest{Group: "g", Id: "a", TtlMs: 1 << 40})))
	must(t, m, sessions(opAppend(&pb.AppendRequest{
		Group: "g", Id: "a", Offset: 1000, Data: []byte(value(200)), TrimBefore: 200,
	})))
	must(t, m, sessions(putOp("c", 1000), deleteOp("b")))
	must(t, m, put("g", "c", value(999)))
	must(t, m, sessions(deleteOp("a"), deleteOp("c")))
	if used() != 0 {
		t.Errorf("%d bytes are left", used())
	}
	quota(0)
	must(t, m, put("g", "a", value(5000)))
}
