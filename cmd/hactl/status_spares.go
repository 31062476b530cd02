// SPDX-License-Identifier: Apache-2.0

package main

import (
	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// spareLines shows what the spare GPUs cover, and what they do not.
func spareLines(t table, resp *pb.StatusResponse) {
	for _, line := range describe.Spares(resp) {
		t.line("%s", line)
	}
}

func spareMovesTable(t table, moves []*pb.SpareMove) {
	if len(moves) > 0 {
		t.line("")
		t.head("WHEN", "SPARE", "STATE", prose("REASON"))
	}
	for _, m := range moves {
		t.row(stamp(m.GetUnixMs()), m.GetNodeId(), m.GetState(), prose(m.GetReason()))
	}
}
