// SPDX-License-Identifier: Apache-2.0

package trend

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestRecord_SumsTheGatesAndIsBounded(t *testing.T) {
	gate := func(served, ms uint64) *pb.GateTraffic {
		counts := &pb.RequestCounts{Served: served, Failed: 1, ServerErrors: 2}
		return &pb.GateTraffic{
			Groups: []*pb.GroupLoad{{Group: "chat", Queued: 2}},
			ByGroup: map[string]*pb.GroupTraffic{
				"chat":  {Requests: counts, FirstTokenMs: ms, Refused: 4, Abandoned: 5},
				"other": {Requests: &pb.RequestCounts{Served: 99}},
			},
		}
	}
	st := &pb.StatusResponse{
		ProblemDetails: []*pb.Problem{{Text: "a problem"}},
		Groups:         []*pb.Group{{Name: "chat", Epoch: 7}},
		Gates:          []*pb.GateStatus{{Traffic: gate(5, 100)}},
		AppGates:       []*pb.AppGateStatus{{Traffic: gate(15, 20)}},
	}
	noPast := func(string) *pb.GetTrendResponse { return nil }
	var record Record
	for i := range int64(maxSamples + 3) {
		record.add(st, time.UnixMilli(i), noPast)
	}
	samples := record.Group("chat").GetSamples()
	want := &pb.TrendSample{
		UnixMs: 3, Epoch: 7, Served: 20, Failed: 6, Refused: 8, Abandoned: 10, Queued: 4, FirstTokenMs: 40,
	}
	if len(samples) != maxSamples || !proto.Equal(samples[0], want) {
		t.Errorf("%d samples, the first is %v", len(samples), samples[0])
	}

	record.add(&pb.StatusResponse{}, time.Now(), noPast)
	if record.Group("chat") != nil || len(record.ProblemStarts()) > 0 {
		t.Error("a deleted group or a solved problem is kept")
	}
}
