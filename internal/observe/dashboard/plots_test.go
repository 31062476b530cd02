// SPDX-License-Identifier: Apache-2.0

package dashboard

import (
	"reflect"
	"testing"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestPlots_SumTheGatesAndMarkChangesOfPrimary(t *testing.T) {
	gate := func(served, failed, ms uint64) *pb.GateTraffic {
		return &pb.GateTraffic{
			Groups: []*pb.GroupLoad{{Group: "chat", Queued: 2}},
			ByGroup: map[string]*pb.GroupTraffic{
				"chat":  {Requests: &pb.RequestCounts{Served: served, Failed: failed}, FirstTokenMs: ms},
				"other": {Requests: &pb.RequestCounts{Served: 99}},
			},
		}
	}
	var h history
	now := time.Now()
	add := func(ago time.Duration, epoch uint64, member, app *pb.GateTraffic) {
		h.add(&pb.StatusResponse{
			Groups:   []*pb.Group{{Name: "chat", Epoch: epoch}},
			Gates:    []*pb.GateStatus{{Traffic: member}},
			AppGates: []*pb.AppGateStatus{{Traffic: app}},
		}, now.Add(-ago))
	}
	add(2*time.Hour, 7, gate(1000, 0, 1), nil)
	add(30*time.Minute, 7, nil, nil)
	add(10*time.Second, 9, gate(30, 0, 100), gate(8, 2, 0))
	add(5*time.Second, 9, gate(1000, 0, 1), nil)
	add(0, 9, gate(5, 0, 100), gate(15, 0, 20))
	want := plotsView{Changes: []int{3590}, Plots: []plotView{
		{"Requests per minute", good, "20", "40", "M1800 100h0M3590 0h0L3600 50"},
		{"Queued at gates", planned, "4", "4", "M1800 100h0M3590 0h0L3600 0"},
		{"Mean time to first token", planned, "40 ms", "100 ms", "M3590 0h0L3600 60"},
		{"Failures per minute", bad, "0", "2", "M1800 100h0M3590 0h0L3600 100"},
	}}
	if got := newPlots(h.byGroup["chat"], now); !reflect.DeepEqual(got, want) {
		t.Errorf("got  %v\nwant %v", got, want)
	}
}
