// SPDX-License-Identifier: Apache-2.0

package api

import (
	"strings"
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

func TestSilentGates_AnIdleOneIsOnlyAWarning(t *testing.T) {
	former := []*pb.AppGateStatus{{Id: "a", Name: "laptop"}, {Id: "b", Name: "shop", Running: 1}}
	var services Services
	services.cfg.FormerAppGates = func() []*pb.AppGateStatus { return former }
	var res pb.StatusResponse

	problems := services.addSilentAppGates(&res, surroundings{})
	if len(problems) != 1 || len(res.GetSilentAppGates()) != 1 || res.GetSilentAppGates()[0].GetName() != "shop" {
		t.Errorf("got the problems %v for %v", problems, res.GetSilentAppGates())
	}
	if warnings := res.GetWarnings(); len(warnings) != 1 || !strings.Contains(warnings[0], "laptop") {
		t.Errorf("got the warnings %q", warnings)
	}
}
