// SPDX-License-Identifier: Apache-2.0

package describe

import (
	"fmt"
	"time"

	"github.com/hastate/hastate/internal/engine/serverlog"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const day = 24 * time.Hour

// UptimeOf returns the uptime of an instance, or nil if its node reported none.
func UptimeOf(in *pb.Instance, st *pb.StatusResponse) *pb.ServerUptime {
	for _, uptime := range st.GetUptimes() {
		if uptime.GetNodeId() == in.GetNodeId() && uptime.GetGroup() == in.GetGroup() {
			return uptime
		}
	}
	return nil
}

// Up says for how long a server has run, or "-".
func Up(uptime *pb.ServerUptime) string {
	if uptime.GetUptimeMs() == 0 {
		return "-"
	}
	return Age(time.Duration(uptime.GetUptimeMs()) * time.Millisecond)
}

// Restarts says how often a server was restarted, or "-" if that is unknown.
func Restarts(uptime *pb.ServerUptime) string {
	if uptime == nil || uptime.Restarts == nil {
		return "-"
	}
	return fmt.Sprint(uptime.GetRestarts())
}

// CrashedRecently reports whether a server's last event is a crash less than a day ago.
func CrashedRecently(uptime *pb.ServerUptime) bool {
	event := uptime.GetLastEvent()
	return event.GetKind() == serverlog.Crashed && time.Since(time.UnixMilli(event.GetUnixMs())) < day
}

// WhereOutputIs tells a caller that has not got a crash's last lines where to find them.
func WhereOutputIs(event *pb.ServerEvent) string {
	return fmt.Sprintf("its last lines may hold a prompt, and need the operator role: "+
		"see the log of node %s, in a fleet with 'hactl logs %[1]s'", event.GetNodeId())
}

// BackAfter says how long a server was out of service, or "" if it still is.
func BackAfter(event *pb.ServerEvent) string {
	if event.GetReturnedUnixMs() == 0 {
		return ""
	}
	return Age(time.Duration(event.GetReturnedUnixMs()-event.GetUnixMs()) * time.Millisecond)
}

// Age formats a duration in one unit: 90s, 5m, 3h or 12d.
func Age(d time.Duration) string {
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%ds", max(0, d/time.Second))
	case d < 2*time.Hour:
		return fmt.Sprintf("%dm", d/time.Minute)
	case d < 2*day:
		return fmt.Sprintf("%dh", d/time.Hour)
	}
	return fmt.Sprintf("%dd", d/day)
}
