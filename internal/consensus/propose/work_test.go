// SPDX-License-Identifier: Apache-2.0

package propose

import (
	"sync/atomic"
	"testing"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func sessionOps(n int, op *pb.SessionOp) *pb.Command {
	ops := make([]*pb.SessionOp, n)
	for i := range ops {
		ops[i] = op
	}
	return &pb.Command{Op: &pb.Command_Sessions{Sessions: &pb.SessionOps{Ops: ops}}}
}

// An entry has room for 38,000 appends to large sessions, which take seconds. Leases run out
// meanwhile.
func TestQueue_EntryIsNoMoreWorkThanLeasesBear(t *testing.T) {
	appendAt := func(offset uint64) *pb.SessionOp {
		return &pb.SessionOp{
			Op: &pb.SessionOp_Append{Append: &pb.AppendRequest{Group: "g", Id: "s", Offset: offset, Data: []byte("x")}},
		}
	}
	touch := &pb.SessionOp{Op: &pb.SessionOp_Touch{Touch: &pb.TouchRequest{Group: "g", Id: "s"}}}
	put := &pb.SessionOp{Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: &pb.Session{Group: "g", Id: "s"}}}}
	for _, c := range []struct {
		name        string
		cmd         *pb.Command
		least, most int // commands of an entry
	}{
		{"appends to large sessions", sessionOps(1, appendAt(1<<30)), 300, 384},
		{"touches", sessionOps(1, touch), 300, 384},
		{"batches of them", sessionOps(hastate.MaxBatchOps, appendAt(hastate.DefaultSessionValueBytes)), 1, 1},
		{"more than a batch may have", sessionOps(4*hastate.MaxBatchOps, touch), 1, 1},
		{"batches of puts", sessionOps(hastate.MaxBatchOps, put), 40, 48},
		{
			"appends to small sessions", sessionOps(1, appendAt(3<<10)), hastate.MaxEntryCommands,
			hastate.MaxEntryCommands,
		},
		{"puts", sessionOps(1, put), hastate.MaxEntryCommands, hastate.MaxEntryCommands},
	} {
		q := newQueue("q", 2*hastate.MaxEntryCommands, DefaultQueueBytes)
		for range c.most + 1 {
			q.fill(t, c.cmd)
		}
		q.fill(t, renewal())
		out := q.pop(hastate.MaxEntryCommands, hastate.MaxEntryBytes)
		if n := len(out); n < c.least || n > c.most+1 || out[n-1].cmd.GetRenew() == nil {
			t.Errorf("%s: %d commands in an entry, want %d to %d and a renewal", c.name, n, c.least, c.most)
		}
	}
}

// A state machine that waits for its disk stops altogether, and with it every primary, if it is
// given sessions without end.
func TestBatcher_CongestedTakesLeasesAlone(t *testing.T) {
	var congested atomic.Bool
	congested.Store(true)
	r := newFakeRaft(t)
	b := newBatcher(t, r, func(c *BatcherConfig) { c.Congested = congested.Load })
	runUntilCleanup(t, b.Run)
	const sessions = 2 * crowd
	done := make(chan outcome, sessions+3)
	propose := func(cmd *pb.Command) {
		b.ProposeAsync(cmd, func(res *pb.Result, err error) { done <- outcome{res, err} })
	}
	for range sessions {
		propose(named("s"))
	}
	for range 3 {
		propose(renewal())
		f := r.next()
		if cmds := f.entry.GetCommands(); len(cmds) != 1 || cmds[0].GetRenew() == nil {
			t.Fatalf("%d commands went, the first is %v", len(cmds), cmds[0])
		}
		f.ok()
	}
	congested.Store(false)
	r.answerAll(t)
	for range sessions + 3 {
		if o := <-done; o.err != nil {
			t.Fatal(o.err)
		}
	}
}
