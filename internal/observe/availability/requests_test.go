// SPDX-License-Identifier: Apache-2.0

package availability

import (
	"context"
	"sync"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/reload"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// count reports failed requests. The response to the first proposal is lost.
func (l *timeline) count(failed uint64) {
	outcome := hastate.ErrOutcomeUnknown
	r := RequestReporter{NodeID: "n1", State: l.m, InFlight: func() map[string]uint64 { return nil }}
	r.Take = func() map[string]*pb.RequestCounts {
		return map[string]*pb.RequestCounts{"g": {Failed: failed}, "made-up": {Failed: 1}}
	}
	r.Propose = func(_ context.Context, cmd *pb.Command) (*pb.Result, error) { return l.apply(cmd), outcome }
	r.flush(l.Context())
	outcome = nil
	r.flush(l.Context())
}

func TestRequests(t *testing.T) {
	l := newTimeline(t, 3)
	want := func(since, until int64, failed uint64) {
		t.Helper()
		r, err := l.ask(&pb.GetAvailabilityRequest{Group: "g", SinceUnixMs: since, UntilUnixMs: until})
		if err != nil || r.GetRequests().GetCounts().GetFailed() != failed {
			t.Errorf("got %v, %v; want %d failed", r.GetRequests(), err, failed)
		}
	}
	l.count(1)
	l.now += 120 * second
	l.count(10)
	want(begin, begin+60*second, 1)
	want(begin+60*second, 0, 10)
	l.now += 6*hour + 60*second // the same slot of the finest ring
	l.count(100)
	want(l.now-second, 0, 100)
	want(begin, begin+60*second, 11)
	l.now += 20 * day
	want(begin, begin+60*second, 111)
	l.release("node stopping", 0)
	l.apply(&pb.Command{
		Op: &pb.Command_DeleteGroup{
			DeleteGroup: &pb.DeleteGroup{
				Group:       "g",
				IfEpoch:     l.group().GetEpoch(),
				IfLastRenew: l.group().GetLastRenew(),
			},
		},
	})
	if left := l.m.Requests("g"); len(left) > 0 {
		t.Errorf("a deleted group left %v", left)
	}
}

func TestFailingPrimaryIsDowntime(t *testing.T) {
	const failing = pb.OutageCause_OUTAGE_CAUSE_REQUESTS_FAILING
	l := newTimeline(t, 3)
	report := func(cause pb.OutageCause, agoMs uint64) {
		l.apply(&pb.Command{
			Op: &pb.Command_ReportService{
				ReportService: &pb.ReportService{Group: "g", Epoch: l.group().GetEpoch(), Cause: cause, AgoMs: agoMs},
			},
		})
		l.serve(20 * second)
	}
	report(failing, 3*second)
	report(0, 0)
	report(failing, 0)
	l.handOver(0)
	l.serving(second)
	r := l.since(begin)
	l.want(r.GetTotals(), 27*second, 44*second, 0)
	spans, _ := l.m.Availability("g")
	inHistory := OutagesOf(l.m.History("g", 0), spans)[2]
	if len(r.GetOutages()) != 2 ||
		!proto.Equal(inHistory, r.GetOutages()[0]) ||
		inHistory.GetCause() != failing ||
		inHistory.GetPlanned() {
		t.Errorf("history has %v, availability %v", inHistory, r.GetOutages())
	}
}

// The last report before a reload can be lost, as in a change of leader.
func TestRequestsInFlightFailInACrashButNotInAReload(t *testing.T) {
	l := newTimeline(t, 3)
	failedAfterReport := func(runID, inFlight uint64) uint64 {
		r := RequestReporter{
			NodeID:   "n1",
			State:    l.m,
			Take:     func() map[string]*pb.RequestCounts { return nil },
			InFlight: func() map[string]uint64 { return map[string]uint64{"g": inFlight} },
			Propose:  func(_ context.Context, cmd *pb.Command) (*pb.Result, error) { return l.apply(cmd), nil },
			Wake:     make(chan chan struct{}),
		}
		ctx, stop := context.WithCancel(reload.WithRunID(t.Context(), runID))
		var running sync.WaitGroup
		running.Go(func() { _ = r.Run(ctx) })
		reported := make(chan struct{})
		r.Wake <- reported
		<-reported
		stop()
		running.Wait()

		report, err := l.ask(&pb.GetAvailabilityRequest{Group: "g", SinceUnixMs: begin})
		if err != nil {
			t.Fatal(err)
		}
		return report.GetRequests().GetCounts().GetFailed()
	}

	failedAfterReport(1, 5)
	l.now += second
	if failed := failedAfterReport(1, 3); failed != 0 {
		t.Errorf("%d requests have failed in a reload", failed)
	}
	if failed := failedAfterReport(2, 0); failed != 3 {
		t.Errorf("%d requests have failed in a crash, want 3", failed)
	}
}
