// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"slices"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestAudit_KeepsNewestAndPages(t *testing.T) {
	m := newMachine(t)
	must(t, m, raiseLevel(2))
	const total = 10_250
	var all []*pb.AuditEntry
	for n := int64(1); n <= total; n++ {
		all = append(all, &pb.AuditEntry{UnixMs: n, Who: []string{"even", "odd"}[n%2]})
	}
	want(t, apply(t, m, audit(all[:MaxAuditBatch+1]...)), codeLimit)
	for batch := range slices.Chunk(all, MaxAuditBatch) {
		must(t, m, audit(batch...))
		if batch[0].GetUnixMs() == 1+20*MaxAuditBatch { // Older entries are read from the file.
			flush(t, m)
		}
	}
	for _, c := range []struct {
		q                  AuditQuery
		first, last, pages uint64
		count              int
	}{
		{AuditQuery{Limit: 5000}, total, 251, 10, MaxAuditEntries},
		{AuditQuery{Who: "odd", Limit: 1000}, total - 1, 251, 5, 5000},
		{AuditQuery{SinceUnixMs: 300, UntilUnixMs: 450}, 449, 300, 2, 150},
		{AuditQuery{Before: 253}, 252, 251, 1, 2},
	} {
		var numbers []uint64
		var pages uint64
		for q := c.q; pages == 0 || q.Before != 0; pages++ {
			var page []*pb.AuditEntry
			page, q.Before = m.Audit(q)
			for _, e := range page {
				numbers = append(numbers, e.GetNumber())
			}
		}
		if len(numbers) != c.count || numbers[0] != c.first || numbers[c.count-1] != c.last || pages != c.pages {
			t.Errorf("%+v: %d entries in %d pages, from %d to %d",
				c.q, len(numbers), pages, numbers[0], numbers[len(numbers)-1])
		}
	}
	if page, next := m.Audit(AuditQuery{Before: 1}); len(page) != 0 || next != 0 {
		t.Errorf("before the first entry: %v, next %d", page, next)
	}
}
