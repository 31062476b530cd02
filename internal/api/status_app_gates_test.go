// SPDX-License-Identifier: Apache-2.0

package api

import (
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestSilentGates(t *testing.T) {
	type gates = []*pb.AppGateStatus
	gate := func(id string, agoSeconds, uptimeSeconds uint64) *pb.AppGateStatus {
		return &pb.AppGateStatus{
			Id: id, Name: "shop", Running: 1, ReportedAgoMs: 1000 * agoSeconds, UptimeMs: 1000 * uptimeSeconds,
		}
	}
	hung := gate("a", 30, 100)
	idle := gate("a", 30, 100)
	idle.Running = 0
	stopped := gate("a", 40, 110)
	stopped.Left = true
	movedAway := gate("a", 20, 50)
	movedAway.Left = true

	for name, c := range map[string]struct {
		reporting, former gates
		silent            int
	}{
		"hung":                      {nil, gates{hung}, 1},
		"hung after a move":         {nil, gates{movedAway, hung}, 1},
		"hung beside one of a name": {gates{gate("b", 1, 500)}, gates{hung}, 1},
		"idle":                      {nil, gates{idle}, 0},
		"stopped":                   {nil, gates{stopped}, 0},
		"stopped at another node":   {nil, gates{hung, stopped}, 0},
		"reports to an older node":  {gates{gate("a", 1, 0)}, gates{hung}, 0},
		"restarted":                 {gates{gate("b", 1, 24)}, gates{hung}, 0},
	} {
		if got := silentGates(c.reporting, c.former); len(got) != c.silent {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
