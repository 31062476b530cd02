// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// uptimesTable lists the servers that have crashed recently, or all servers in the wide format.
func uptimesTable(t table, uptimes []*pb.ServerUptime) {
	uptimes = slices.DeleteFunc(slices.Clone(uptimes), func(u *pb.ServerUptime) bool {
		return !t.wide && !describe.CrashedRecently(u)
	})
	if len(uptimes) == 0 {
		return
	}
	t.line("")
	t.head("SERVER", "GROUP", "UP", "RESTARTS", prose("LAST EVENT"))
	for _, u := range uptimes {
		last := ""
		if event := u.GetLastEvent(); event != nil {
			age := describe.Age(time.Since(time.UnixMilli(event.GetUnixMs())))
			last = fmt.Sprintf("%s %s ago: %s", event.GetKind(), age, event.GetReason())
		}
		t.row(u.GetNodeId(), u.GetGroup(), describe.Up(u), describe.Restarts(u), prose(last))
	}
}

func serverEventsTable(t table, events []*pb.ServerEvent) {
	if len(events) == 0 {
		return
	}
	t.line("")
	t.head("WHEN", "SERVER", "EVENT", "BACK AFTER", prose("REASON"))
	for _, e := range events {
		t.row(seconds(e.GetUnixMs()), e.GetNodeId(), e.GetKind(), describe.BackAfter(e), prose(e.GetReason()))
	}
}
