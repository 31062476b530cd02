// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strconv"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// appGatesTable lists the gates that run beside applications, with their requests of the last minute.
func appGatesTable(t table, gates []*pb.AppGateStatus) {
	if len(gates) == 0 {
		return
	}
	t.line("")
	t.head("APPLICATION GATE", "ADDRESS", "VERSION", "SERVED/MIN", "FAILED/MIN", "CERTIFICATE")
	for _, g := range gates {
		counts := g.GetTraffic().GetRequests()
		t.row(g.GetName(), g.GetAddress(), g.GetVersion(), strconv.FormatUint(counts.GetServed(), 10),
			strconv.FormatUint(counts.GetFailed()+counts.GetServerErrors(), 10), g.GetCertificateId())
	}
}
