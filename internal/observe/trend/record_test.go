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

func TestRecord_SkipsTheSampleInWhichAMemberIsLost(t *testing.T) {
	st := &pb.StatusResponse{
		Groups:  []*pb.Group{{Name: "chat"}},
		Members: []*pb.Member{{NodeId: "n1", Reachable: true}, {NodeId: "n2", Reachable: true}},
		Gates:   []*pb.GateStatus{{NodeId: "n2", Traffic: &pb.GateTraffic{}}},
	}
	var record Record
	for i := range int64(3) {
		record.add(st, time.UnixMilli(i), func(string) *pb.GetTrendResponse { return nil })
		st.Gates[0].Traffic = nil
	}
	if got := record.Group("chat").
		GetSamples(); len(got) != 2 || got[1].GetUnixMs() != 2 ||
		got[1].GetResponding() != 1 {
		t.Errorf("got %v", got)
	}
}

func TestMerge_PrefersTheVoterThatSawMore(t *testing.T) {
	sample := func(second int64, responding uint32, served uint64) *pb.TrendSample {
		return &pb.TrendSample{UnixMs: 1000 * second, Responding: responding, Served: served}
	}
	cutOff := &pb.GetTrendResponse{Samples: []*pb.TrendSample{sample(0, 3, 7), sample(16, 1, 0)}}
	other := &pb.GetTrendResponse{Samples: []*pb.TrendSample{sample(15, 2, 8), sample(30, 3, 9)}}
	want := &pb.GetTrendResponse{Samples: []*pb.TrendSample{sample(0, 3, 7), sample(15, 2, 8), sample(30, 3, 9)}}
	for _, records := range [][]*pb.GetTrendResponse{{cutOff, nil, other}, {other, cutOff}} {
		if got := merge(records); !proto.Equal(got, want) {
			t.Errorf("got %v", got)
		}
	}
}

func TestMerge_KeepsAServerThatWasLostWithTheQuorum(t *testing.T) {
	st := &pb.StatusResponse{
		Groups:    []*pb.Group{{Name: "chat"}},
		Members:   []*pb.Member{{NodeId: "n1", Address: "n1:1"}},
		Instances: []*pb.Instance{{NodeId: "n1", Group: "chat"}},
	}
	var witness Record
	witness.add(st, time.UnixMilli(15_000), func(string) *pb.GetTrendResponse { return nil })
	if got := merge([]*pb.GetTrendResponse{witness.Group("chat")}).GetLostServers(); len(got) != 1 {
		t.Errorf("got %v", got)
	}

	others := &pb.GetTrendResponse{Samples: []*pb.TrendSample{{UnixMs: 15_000, Responding: 2, Serving: 1}}}
	if got := merge([]*pb.GetTrendResponse{witness.Group("chat"), others}).GetLostServers(); len(got) > 0 {
		t.Errorf("the witness was only cut off: %v", got)
	}
}
