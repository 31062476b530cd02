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
	for _, u := range uptimes {
		outputLines(t, u.GetLastEvent())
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

	// A crash loop repeats itself, so only the wide format has each crash.
	shown := map[string]bool{}
	for _, e := range events {
		hasOutput := len(e.GetOutput()) > 0 || e.GetOutputWithheld()
		if hasOutput && (t.wide || !shown[e.GetNodeId()]) {
			shown[e.GetNodeId()] = true
			t.line("")
			outputLines(t, e)
		}
	}
}

// outputLines shows what a server printed before it crashed, or says where that is.
func outputLines(t table, e *pb.ServerEvent) {
	if e.GetOutputWithheld() {
		t.line("%s: %s", e.GetNodeId(), describe.WhereOutputIs(e))
	}
	if len(e.GetOutput()) > 0 {
		t.line("last lines of %s before its crash at %s:", e.GetNodeId(), seconds(e.GetUnixMs()))
	}
	for _, line := range e.GetOutput() {
		t.line("  | %s", line)
	}
}
