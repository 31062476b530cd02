// SPDX-License-Identifier: Apache-2.0

package availability

import (
	"context"
	"encoding/json"
	"slices"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// runServer has a server's node take the same sample over a period, and record the result. A
// server that has had requests keeps getting them.
func (l *timeline) runServer(sample ServerSample, from, to int64) {
	propose := func(_ context.Context, cmd *pb.Command) (*pb.Result, error) { return l.apply(cmd), nil }
	r := &PoolReporter{Group: "g", State: l.m, Propose: propose}
	for at := from; at <= to; at += second {
		r.observe(sample, at)
		if sample.Requests > 0 {
			sample.Requests++
		}
	}
	r.observe(sample, l.now) // after a pause, if the period has ended
	r.record(l.Context(), l.now)
}

func TestPool_IsDownOnlyWithoutAnyServer(t *testing.T) {
	l := newTimeline(t, 3)
	start := l.now
	l.release("crashed", 0)
	l.takeOver(20 * second)
	l.serve(10 * second)

	// The lost primary and an isolated server cover nothing, whatever their nodes saw.
	l.runServer(ServerSample{Serving: true, Primary: true}, begin, l.now)
	l.runServer(ServerSample{Serving: true, Leaderless: true}, begin, l.now)
	l.runServer(ServerSample{}, begin, l.now)
	l.runServer(ServerSample{Serving: true}, begin, start+5*second)
	l.runServer(ServerSample{Serving: true}, start+8*second, l.now)
	l.want(l.since(begin).GetPool().GetTotals(), 37*second, 3*second, 0)

	l.runServer(ServerSample{Serving: true}, begin, l.now)
	r := l.since(begin)
	l.want(r.GetPool().GetTotals(), 40*second, 0, 0)
	l.want(r.GetTotals(), 20*second, 20*second, 0)
	if len(r.GetPool().GetOutages()) > 0 || r.GetPool().GetBudget().GetLeftMs() != 400 {
		t.Errorf("got %v", r.GetPool())
	}
}

func TestPool_IsUpWhileAServerWithoutALeaderHasClients(t *testing.T) {
	l := newTimeline(t, 3)
	l.release("crashed", 0)
	l.takeOver(20 * second)
	l.serve(10 * second)
	l.runServer(ServerSample{Serving: true, Leaderless: true, Requests: 1}, begin, l.now)
	l.want(l.since(begin).GetPool().GetTotals(), 40*second, 0, 0)
}

func TestPool_DuringAnOutage(t *testing.T) {
	l := newTimeline(t, 3)
	l.release("crashed", 0)
	l.now += 30 * second
	l.runServer(ServerSample{Serving: true}, begin, l.now)
	l.now += 3 * second
	l.want(l.since(begin).GetPool().GetTotals(), 40*second, 0, 3*second)

	l.now += 17 * second
	pool := l.since(begin).GetPool()
	l.want(pool.GetTotals(), 40*second, 20*second, 0)
	if len(pool.GetOutages()) != 1 || !pool.GetOutages()[0].GetOngoing() {
		t.Errorf("got %v", pool.GetOutages())
	}
}

func TestCoverage_StoredFormatReducesADaysTotal(t *testing.T) {
	// Release 0.6.0 stores this. Later releases must read it.
	const stored = `{"parts":[{"start":10,"end":30,"cause":1,"whole":true},{"start":50,"end":55,"cause":5}]}`
	var c coverage
	if err := json.Unmarshal([]byte(stored), &c); err != nil {
		t.Fatal(err)
	}
	got := c.reduce(&pb.AvailabilitySpan{EndUnixMs: 100, UpMs: 65, Merged: true, Down: []*pb.CauseTotal{
		{Cause: pb.OutageCause_OUTAGE_CAUSE_NODE_LOST, Outages: 2, DownMs: 30},
		{Cause: pb.OutageCause_OUTAGE_CAUSE_SWITCHOVER, Outages: 1, DownMs: 5},
	}})
	down := got.GetDown()
	if got.GetUpMs() != 90 || len(down) != 1 || down[0].GetOutages() != 1 || down[0].GetDownMs() != 10 {
		t.Errorf("got %v", got)
	}
}

func TestCoverage_FitsASession(t *testing.T) {
	longest := coveredPart{interval{begin, begin + 1}, pb.OutageCause_OUTAGE_CAUSE_UNREACHABLE, true}
	c := coverage{Parts: slices.Repeat([]coveredPart{longest}, 2*maxCovered)}
	c.add(&pb.AvailabilitySpan{}, false, nil)
	if value, err := json.Marshal(c); err != nil || len(value) > 64<<10 {
		t.Errorf("%d bytes, %v", len(value), err)
	}
}
