// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func availabilityAt(t *testing.T, m *Member) *pb.GetAvailabilityResponse {
	t.Helper()
	report, err := pb.NewAvailabilityServiceClient(dial(t, m)).GetAvailability(within(t), &pb.GetAvailabilityRequest{})
	succeeds(t)(nil, err)
	return report
}

// wantCause waits for the next primary, and checks the outage in availability and in history.
func (c *grayCluster) wantCause(fault string, want pb.OutageCause) {
	c.t.Helper()
	c.holder, c.epoch = c.WaitPrimary(c.epoch)
	wait.Elapse(5 * time.Second)
	history, err := pb.NewGroupServiceClient(dial(c.t, c.holder)).History(within(c.t), &pb.HistoryRequest{})
	succeeds(c.t)(nil, err)
	last, outage := history.GetTransitions()[0], availabilityAt(c.t, c.holder).GetOutages()[0]
	if outage.GetCause() != want || history.GetOutages()[last.GetNumber()].GetCause() != want {
		c.t.Errorf("%s: got %v for %v, want %v", fault, outage, last, want)
	}
}

func TestReports_ShortQuorumLoss(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		for length := 1200 * time.Millisecond; length < 5*time.Second; length += 450 * time.Millisecond {
			c.isolate(c.Members...)
			wait.Elapse(length)
			c.heal()
			c.wantCause(fmt.Sprint("no network for ", length), pb.OutageCause_OUTAGE_CAUSE_NO_QUORUM)
		}
		for _, crashed := range [][]*Member{c.Others(c.holder), c.Members} {
			for _, m := range crashed {
				m.Crash()
			}
			wait.Elapse(2500 * time.Millisecond)
			for _, m := range crashed {
				m.Start()
			}
			c.wantCause(fmt.Sprint(len(crashed), " nodes restart"), pb.OutageCause_OUTAGE_CAUSE_NO_QUORUM)
		}
		wait.Elapse(time.Minute)
		makeLead(t, c.Cluster, c.holder)
		c.holder.Crash()
		c.wantCause("the leader and primary crashes", pb.OutageCause_OUTAGE_CAUSE_NODE_LOST)
	})
}

func TestReports_RequestsOfALostGate(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		var failed uint64
		during := func(fault func()) {
			streams := []<-chan error{c.stream(c.standby), c.stream(c.standby)}
			wait.Elapse(1500 * time.Millisecond)
			fault()
			for _, done := range streams {
				if <-done != nil {
					failed++
				}
			}
		}
		check := func(after string, want uint64) {
			t.Helper()
			wait.Elapse(15 * time.Second)
			if got := availabilityAt(t, c.holder).GetRequests().GetCounts(); got.GetFailed() != want || failed != want {
				t.Errorf("after %s: reported %v, clients saw %d failures, want %d", after, got, failed, want)
			}
		}
		during(c.standby.Stop)
		check("a clean stop", 0)
		c.standby.Start()
		check("a start", 0)
		during(func() { c.isolate(c.standby) })
		wait.Elapse(10 * time.Second)
		c.heal()
		check("an isolation", failed)
		before := failed
		during(c.standby.Crash)
		check("a crash", before+2)
		c.standby.Start()
		check("the restart", before+2)
	})
}

func TestReports_StalledDiskIsNoDownInstance(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*LogFault){"stalled": (*LogFault).Stall, "failing": (*LogFault).Fail} {
		t.Run(name, func(t *testing.T) {
			withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
				for _, faulty := range []*Member{c.holder, c.standby} {
					fault(faulty.Log)
					for i := range 60 {
						wait.Elapse(330 * time.Millisecond)
						at, req := c.Members[i%3], &pb.StatusRequest{AskOthers: faulty == c.standby || i%2 == 0}
						st, err := pb.NewClusterServiceClient(dial(t, at)).Status(within(t), req)
						if err != nil || hasProblem(st, "is not ready") {
							t.Fatalf("status %d {%v} of %s: %q, %v", i, req, at.ID, st.GetProblems(), err)
						}
						if i > 45 &&
							req.GetAskOthers() &&
							slices.Contains(st.GetStandbys()[0].GetEligibleNodes(), faulty.ID) {
							t.Fatalf("%s calls %s eligible", at.ID, faulty.ID)
						}
					}
					c.heal()
					wait.Elapse(15 * time.Second)
				}
			})
		})
	}
}

func TestReports_DowntimeMetricMatchesAvailability(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFailingServers(t)
		seconds := func(name string) float64 {
			_, _, body := fetch(t, "GET", "http://"+f.Members[1].Node().HTTPAddress()+"/metrics", "")
			value, err := strconv.ParseFloat(
				regexp.MustCompile(`hastate_group_` + name + `_seconds_total\{.*\} (.*)`).FindStringSubmatch(body)[1],
				64,
			)
			succeeds(t)(nil, err)
			return value
		}
		f.send(3, "/infer", 2)
		f.send(60, "/bad", 2)
		if got := seconds("downtime"); got < 45 {
			t.Errorf("%v s of downtime during an outage of 60 s", got)
		}
		f.send(10, "/infer", 2)
		want := float64(availabilityAt(t, f.Members[1]).GetTotals().GetUnplannedDownMs()) / 1000
		if got := seconds("downtime"); math.Abs(got-want) > 0.5 || seconds("no_primary") > 1 {
			t.Errorf("downtime is %v s, want %v; no primary for %v s", got, want, seconds("no_primary"))
		}
	})
}

func TestReports_PauseWithoutDisks(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		c.stallDisks()
		wait.Elapse(3 * time.Second)
		c.isolate(c.standby)
		wait.Elapse(4 * time.Second)
		c.Network.Heal()
		wait.Elapse(10 * time.Second)
		c.heal()
		wait.Elapse(10 * time.Second)
		r := availabilityAt(t, c.holder)
		total := r.GetTotals()
		if total.GetUnplannedOutages() != 1 || total.GetUnplannedDownMs() < 2800 || total.GetUnplannedDownMs() > 5000 ||
			r.GetOutages()[0].GetCause() != pb.OutageCause_OUTAGE_CAUSE_NO_QUORUM {
			t.Errorf("outages: %v", r.GetOutages())
		}
	})
}
