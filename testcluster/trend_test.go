// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/observe/trend"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func serverEventsAt(t *testing.T, m *Member) []*pb.ServerEvent {
	t.Helper()
	history, err := pb.NewGroupServiceClient(dial(t, m)).History(within(t), &pb.HistoryRequest{})
	succeeds(t)(nil, err)
	return history.GetServerEvents()
}

// onlyCause returns the one problem of a status, and its start.
func onlyCause(t *testing.T, m *Member) (line string, since time.Time) {
	t.Helper()
	st, err := pb.NewClusterServiceClient(dial(t, m)).Status(within(t), &pb.StatusRequest{AskOthers: true})
	causes := st.GetProblemDetails()
	if err != nil || len(causes) != 1 {
		t.Fatalf("want one cause at %s: %q, %v", m.ID, causes, err)
	}
	return causes[0].GetText(), time.UnixMilli(causes[0].GetSinceUnixMs())
}

func TestTrend_LostNodeIsOneCauseAndOneEvent(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		c.standby.Crash()
		lost := time.Now()
		wait.Elapse(3 * trend.Interval)
		line, since := onlyCause(t, c.holder)
		if !strings.HasPrefix(line, "member "+c.standby.ID) || since.Sub(lost).Abs() > trend.Interval+time.Second {
			t.Errorf("lost at %v: %q since %v", lost, line, since)
		}

		c.standby.Start()
		wait.Elapse(2 * trend.Interval)
		events := serverEventsAt(t, c.holder)
		if len(events) != 1 || events[0].GetKind() != "unreachable" || events[0].GetReturnedUnixMs() == 0 {
			t.Errorf("events: %v", events)
		}
	})
}

func TestTrend_OutlastsARollingRestart(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		wait.Elapse(2 * time.Second)
		c.servers.servers[c.standby.ID].Close()
		wait.Elapse(2 * trend.Interval)
		events := serverEventsAt(t, c.holder)
		if len(events) != 1 || events[0].GetKind() != "removed" || events[0].GetNodeId() != c.standby.ID {
			t.Errorf("events: %v", events)
		}
		_, began := onlyCause(t, c.holder)

		restart := time.Now()
		for _, m := range c.Members {
			m.Crash()
			m.Start()
			wait.Elapse(10 * time.Second)
		}
		for _, m := range c.Members {
			if _, since := onlyCause(t, m); !since.Equal(began) || since.UnixMilli() == 0 {
				t.Errorf("%s says that the problem began at %v, not at %v", m.ID, since, began)
			}
			record, err := pb.NewDiagnosticsServiceClient(dial(t, m)).GetTrend(within(t), &pb.GetTrendRequest{})
			samples := record.GetSamples()
			if len(samples) == 0 || samples[0].GetUnixMs() >= restart.UnixMilli() {
				t.Errorf("%s has no sample from before the restart: %v, %v", m.ID, samples, err)
			}
		}
	})
}
