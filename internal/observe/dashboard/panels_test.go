// SPDX-License-Identifier: Apache-2.0

package dashboard

import (
	"crypto/x509"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/observe/headline"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

var tags = regexp.MustCompile(`<[^>]*>`)

// shows renders a panel and checks its visible text.
func shows(t *testing.T, name string, data any, texts ...string) {
	t.Helper()
	var html strings.Builder
	if err := templates.ExecuteTemplate(&html, name, data); err != nil {
		t.Fatal(err)
	}
	visible := strings.Join(strings.Fields(tags.ReplaceAllString(html.String(), " ")), " ")
	for _, text := range texts {
		if !strings.Contains(visible, text) {
			t.Errorf("%q is not in: %s", text, visible)
		}
	}
}

// viewOf returns the view of a status, with the headline that a node adds.
func viewOf(st *pb.StatusResponse) statusView {
	st.Headline = headline.Of(st)
	return newStatusView(st)
}

func TestStatusPanel(t *testing.T) {
	const ready, serving = pb.InstanceState_INSTANCE_STATE_READY, pb.GroupPhase_GROUP_PHASE_SERVING
	for want, change := range map[string]func(*pb.StatusResponse){
		"All is well|n2 primary ready n1 eligible standby Switch over|lag at least 3 entries": func(
			*pb.StatusResponse,
		) {
		},
		"Serving, with 1 problem|&lt;b&gt;disk": func(st *pb.StatusResponse) {
			st.ProblemDetails = []*pb.Problem{{Text: "<b>disk", Evidence: "<b>disk"}}
		},
		"Clients of chat are not served|n1 eligible standby ready n2 former primary": func(st *pb.StatusResponse) {
			st.Primaries[0].NodeId = ""
		},
		"Requests for chat wait for a switchover|draining|2 requests left": func(st *pb.StatusResponse) {
			st.Drains = []*pb.Drain{{Group: "chat", NodeId: "n2", Requests: 2}}
		},
		"Serving, but there is no leader|wait for the election": func(st *pb.StatusResponse) { st.LeaderId = "" },
		"n1 ineligible standby|it lags": func(st *pb.StatusResponse) {
			st.Standbys = []*pb.Standbys{
				{Group: "chat", Ineligible: []*pb.IneligibleStandby{{NodeId: "n1", Reason: "it lags"}}},
			}
		},
		"n1 standby Switch over": func(st *pb.StatusResponse) { st.Standbys = nil },
	} {
		st := &pb.StatusResponse{
			LeaderId:  "n1",
			Members:   []*pb.Member{{NodeId: "n1", Reachable: true}, {NodeId: "n2", Reachable: true}},
			Replicas:  []*pb.ReplicaLag{{NodeId: "n1", Known: true, Entries: 3}},
			Groups:    []*pb.Group{{Name: "chat", Holder: "n2", Phase: serving}},
			Primaries: []*pb.Primary{{Group: "chat", NodeId: "n2", Phase: serving}},
			Instances: []*pb.Instance{
				{Group: "chat", NodeId: "n1", State: ready},
				{Group: "chat", NodeId: "n2", State: ready},
			},
			Standbys: []*pb.Standbys{{Group: "chat", EligibleNodes: []string{"n1"}}},
		}
		change(st)
		shows(t, "status", viewOf(st), strings.Split(want, "|")...)
	}
}

func TestStatusPanel_CollapsesWhatIsHealthy(t *testing.T) {
	st := &pb.StatusResponse{LeaderId: "n0", Groups: []*pb.Group{{Name: "chat"}}}
	for i := range 20 {
		id := fmt.Sprint("n", i)
		load := &pb.GroupLoad{Group: "chat", Balanced: true, Server: &pb.ServerLoad{InPool: i != 7}}
		st.Members = append(st.Members, &pb.Member{NodeId: id, Address: id + ":7001", Reachable: true})
		st.Instances = append(st.Instances, &pb.Instance{
			NodeId: id,
			Group:  "chat",
			State:  pb.InstanceState_INSTANCE_STATE_READY,
		})
		st.Gates = append(st.Gates, &pb.GateStatus{NodeId: id, Traffic: &pb.GateTraffic{Groups: []*pb.GroupLoad{load}}})
		st.AppGates = append(st.AppGates, &pb.AppGateStatus{Name: id})
	}
	shows(t, "status", viewOf(st), "n7 n7 standby 0 0 - - - Healthy servers: 19",
		"Application gates without errors: 20")
}

func TestTimelinePanel(t *testing.T) {
	views := newTimeline(&pb.HistoryResponse{Transitions: []*pb.Transition{
		{
			Kind:      pb.TransitionKind_TRANSITION_KIND_FAILOVER,
			Outcome:   pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED,
			DetectMs:  1500,
			PromoteMs: 500,
			Reason:    "a",
			Detail:    "b",
		},
		{GrantMs: 200},
	}})
	shows(t, "timeline", views, "failover, failed", "2.0 s a; b detect 1.5 s grant 0 ms promote 500 ms")
	promote, grant := views[0].Phases[2], views[1].Phases[1]
	if promote.Start != 75 || promote.Width != 25 || grant.Width != 10 {
		t.Errorf("the bars are not to one scale: %+v, %+v", promote, grant)
	}
}

func TestRolloutPanel_InProgress(t *testing.T) {
	shows(t, "rollout", rolloutView{GetRolloutResponse: &pb.GetRolloutResponse{
		Rollout: &pb.Rollout{Target: &pb.ModelRef{Name: "llama", Version: "v2"}}, BakeLeftMs: 1,
		Instances: []*pb.InstanceModel{{NodeId: "n1", Step: pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_PASSED}},
	}}, "llama:v2", "n1 baking")
}

func TestAvailabilityDay(t *testing.T) {
	for _, c := range []struct {
		totals  *pb.AvailabilityTotals
		level   string
		height  uint64
		percent string
	}{
		{&pb.AvailabilityTotals{UnknownMs: 9}, unknown, 0, "no record"},
		{&pb.AvailabilityTotals{UpMs: 5, UnknownMs: 5, AvailabilityPercent: proto.Float64(100)}, good, 50, "100%"},
		{
			&pb.AvailabilityTotals{UpMs: 1, PlannedDownMs: 1, UnknownMs: 98, AvailabilityPercent: proto.Float64(50)},
			planned,
			minBar,
			"50%",
		},
		{
			&pb.AvailabilityTotals{UpMs: 1e8, UnplannedDownMs: 1, AvailabilityPercent: new(99.999999)},
			warning,
			100,
			"99.999%",
		},
	} {
		v := newDayView(&pb.AvailabilityDay{Totals: c.totals})
		if v.Level != c.level || v.Height != c.height {
			t.Errorf("%v: %s, height %d", c.totals, v.Level, v.Height)
		}
		shows(t, "availability", availabilityView{&pb.GetAvailabilityResponse{Totals: c.totals}, []dayView{v}},
			"Jan 1: "+c.percent)
	}
}

func TestCertificateExpiry(t *testing.T) {
	for left, level := range map[time.Duration]string{31 * day: good, 29 * day: warning, -day: bad} {
		v := newCertificateView("", &x509.Certificate{
			NotBefore: time.Now().Add(-90 * day),
			NotAfter:  time.Now().Add(left),
		})
		if v.Level != level {
			t.Errorf("%v left: %s", left, v.Level)
		}
	}
}

func TestStatus_NotWellWhenStaleOrFailing(t *testing.T) {
	gate := &pb.GateStatus{
		NodeId: "n1",
		Url:    "https://gpu1:8080",
		Traffic: &pb.GateTraffic{
			FirstTokenMs: 250,
			Requests:     &pb.RequestCounts{Served: 7, Failed: 2},
			Outcomes:     []*pb.OutcomeCount{{Outcome: "failed", Reason: "gate", Count: 2}},
		},
	}
	for want, st := range map[string]*pb.StatusResponse{
		"Stale data": {LeaderId: "n1", LeaderContactMs: 6000},
		"https://gpu1:8080|7 served|2 failed at a gate|first token 250 ms": {
			LeaderId: "n1",
			Gates:    []*pb.GateStatus{gate, {NodeId: "n2"}},
		},
	} {
		var html strings.Builder
		err := templates.ExecuteTemplate(&html, "status", viewOf(st))
		for part := range strings.SplitSeq(want, "|") {
			if err != nil || !strings.Contains(html.String(), part) || strings.Contains(html.String(), "All is well") {
				t.Errorf("want %q, got %v: %s", part, err, &html)
			}
		}
	}
}

func TestStatusPanel_Fleet(t *testing.T) {
	st := &pb.StatusResponse{
		LeaderId: "a",
		Groups:   []*pb.Group{{Name: "chat", Holder: "a-gpu0", Phase: pb.GroupPhase_GROUP_PHASE_SERVING}},
	}
	crash := &pb.ServerEvent{Kind: "crashed", Reason: "exit code 1", UnixMs: time.Now().Add(-3 * time.Hour).UnixMilli()}
	st.Uptimes = []*pb.ServerUptime{
		{Group: "chat", NodeId: "a-gpu0", UptimeMs: 3 * 3600_000, Restarts: proto.Uint32(2), LastEvent: crash},
	}
	for i, host := range []string{"b", "a"} {
		load := &pb.GroupLoad{
			Group:    "chat",
			Balanced: true,
			Queued:   1,
			Held:     2,
			Server:   &pb.ServerLoad{Running: 4, Waiting: 2, Requests: uint64(1 + 2*i), InPool: true},
		}
		st.Members = append(st.Members, &pb.Member{
			NodeId:    host,
			Address:   host + ":1",
			Reachable: true,
		}, &pb.Member{NodeId: host + "-gpu0", Address: host + ":2", Reachable: true})
		st.Instances = append(st.Instances, &pb.Instance{
			NodeId: host + "-gpu0",
			Group:  "chat",
			State:  pb.InstanceState_INSTANCE_STATE_READY,
		})
		st.Gates = append(st.Gates, &pb.GateStatus{
			NodeId:  host + "-gpu0",
			Traffic: &pb.GateTraffic{Groups: []*pb.GroupLoad{load}},
		})
	}
	shows(
		t,
		"status",
		viewOf(st),
		"2 of 2 serving, 6 waiting at gates",
		"a gpu0 serving 4 2 75% 3h 2 primary Crashed 3 h ago",
		"exit code 1 b gpu0 serving 4 2 25% - - Switch over",
		"Healthy hosts: 2",
		"b 2 of 2 nodes up",
	)
}

func TestStatus_SumsRequests(t *testing.T) {
	traffic := &pb.GateTraffic{Requests: &pb.RequestCounts{Served: 7, Saved: 3, Failed: 2, ServerErrors: 1}}
	st := &pb.StatusResponse{
		Gates: []*pb.GateStatus{
			{NodeId: "n1", Traffic: traffic},
			{NodeId: "n2", Traffic: &pb.GateTraffic{}},
			{NodeId: "n3"},
		},
		AppGates: []*pb.AppGateStatus{{Traffic: traffic}},
	}
	shows(
		t,
		"status",
		viewOf(st),
		"last minute: 14 served (6 saved",
		"4 failed at a gate, 2 failed by",
		"n2 no requests",
		"n3 no data",
	)
}

func TestStatus_ShowsUnservedRequestsByKey(t *testing.T) {
	traffic := &pb.GateTraffic{Refused: 3, Abandoned: 1, Outcomes: []*pb.OutcomeCount{
		{Outcome: "refused", Reason: "bad_key", Count: 3},
		{Key: "shop", Outcome: "abandoned", Reason: "waiting", Count: 1},
	}}
	st := &pb.StatusResponse{
		Gates:    []*pb.GateStatus{{Traffic: traffic}},
		AppGates: []*pb.AppGateStatus{{Traffic: traffic}},
	}
	shows(t, "status", viewOf(st), "last minute: 0 served, 6 refused, 2 abandoned by the client.",
		"no valid key 0 served, 6 refused (bad_key) shop 0 served, 2 abandoned (waiting)")
}

func TestAvailability_OfABalancedGroupIsThePools(t *testing.T) {
	shows(t, "availability", newAvailabilityView(&pb.GetAvailabilityResponse{
		Totals: &pb.AvailabilityTotals{UnplannedDownMs: 4100, AvailabilityPercent: new(98.6)},
		Pool:   &pb.PoolAvailability{Totals: &pb.AvailabilityTotals{AvailabilityPercent: proto.Float64(100)}},
	}), "100% Downtime: 0 ms unplanned")
}
