// SPDX-License-Identifier: Apache-2.0

package describe

import (
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestLastMinute_CountsEachRequestOnce(t *testing.T) {
	gate := &pb.GateTraffic{
		Requests:  &pb.RequestCounts{Served: 48},
		Refused:   55,
		Abandoned: 1,
		ByGroup:   map[string]*pb.GroupTraffic{"code": {Requests: &pb.RequestCounts{Served: 12}}},
		Outcomes: []*pb.OutcomeCount{
			{Group: "chat", Outcome: "served", Count: 35},
			{Group: "chat", Outcome: "refused", Reason: "limit", Count: 43},
			{Group: "chat", Outcome: "abandoned", Reason: "canceled", Count: 1},
			{Group: "code", Outcome: "refused", Reason: "invalid", Count: 12},
		},
	}
	oldGate := &pb.GateTraffic{Requests: &pb.RequestCounts{Served: 100}}

	const want = "135 served, 55 refused, 1 abandoned by the client"
	if got := LastMinute(gate, oldGate); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := ServedInGroup(gate, "code"); got != 0 {
		t.Errorf("a group that refused all requests has served %d", got)
	}
}
