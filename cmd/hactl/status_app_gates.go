// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// appGatesTable lists the gates that run beside applications, with their requests of the last
// minute.
func appGatesTable(t table, gates []*pb.AppGateStatus) {
	if len(gates) == 0 {
		return
	}
	t.line("")
	t.head("APPLICATION GATE", "ADDRESS", "VERSION", "SERVED/MIN", "FAILED/MIN", "CERTIFICATE", prose("ALSO"))
	listed, healthy := describe.SplitAppGates(gates)
	if t.wide {
		listed, healthy = gates, nil
	}
	if len(healthy) > 0 {
		var served uint64
		var versions []string
		for _, g := range healthy {
			served += describe.Served(g.GetTraffic())
			versions = append(versions, g.GetVersion())
		}
		slices.Sort(versions)
		t.row(
			describe.Count(len(healthy), "gate"),
			"",
			strings.Join(slices.Compact(versions), ", "),
			strconv.FormatUint(served, 10),
			"0",
			"",
			prose(""),
		)
	}
	for _, g := range listed {
		counts := g.GetTraffic().GetRequests()
		t.row(g.GetName(), g.GetAddress(), g.GetVersion(), strconv.FormatUint(describe.Served(g.GetTraffic()), 10),
			strconv.FormatUint(counts.GetFailed()+counts.GetServerErrors(), 10), g.GetCertificateId(),
			prose(unserved(g.GetTraffic())))
	}
}

// unserved counts a gate's refused and abandoned requests, or is empty.
func unserved(traffic *pb.GateTraffic) string {
	if traffic.GetRefused()+traffic.GetAbandoned() == 0 {
		return ""
	}
	return fmt.Sprintf("%d refused, %d abandoned", traffic.GetRefused(), traffic.GetAbandoned())
}
