// SPDX-License-Identifier: Apache-2.0

package headline

import (
	"strconv"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// fleet has the model chat on n1 and n2, and an application gate with rows of the form
// OUTCOME/REASON/COUNT/SECONDS_AGO.
func fleet(balanced bool, rows string) *pb.StatusResponse {
	const serving = pb.GroupPhase_GROUP_PHASE_SERVING
	st := &pb.StatusResponse{
		LeaderId:  "n1",
		Groups:    []*pb.Group{{Name: "chat", Holder: "n1", Phase: serving}},
		Primaries: []*pb.Primary{{Group: "chat", NodeId: "n1", Phase: serving}},
		AppGates:  []*pb.AppGateStatus{{Traffic: &pb.GateTraffic{}}},
	}
	for _, id := range []string{"n1", "n2"} {
		load := &pb.GroupLoad{Group: "chat", Balanced: balanced, Server: &pb.ServerLoad{InPool: balanced}}
		st.Members = append(st.Members, &pb.Member{
			NodeId: id, Address: id + ":1", Reachable: true, Role: pb.MemberRole_MEMBER_ROLE_VOTER,
		})
		st.Instances = append(st.Instances, &pb.Instance{
			NodeId: id, Group: "chat", State: pb.InstanceState_INSTANCE_STATE_READY,
		})
		st.Gates = append(st.Gates, &pb.GateStatus{NodeId: id, Traffic: &pb.GateTraffic{Groups: []*pb.GroupLoad{load}}})
	}
	for row := range strings.FieldsSeq(rows) {
		f := strings.Split(row, "/")
		count, _ := strconv.ParseUint(f[2], 10, 64)
		ago, _ := strconv.ParseUint(f[3], 10, 32)
		st.AppGates[0].Traffic.Outcomes = append(st.AppGates[0].Traffic.Outcomes, &pb.OutcomeCount{
			Group: "chat", Key: "app", Outcome: f[0], Reason: f[1], Count: count, LatestAgoSeconds: uint32(ago),
		})
	}
	return st
}

func expect(t *testing.T, name string, st *pb.StatusResponse, want string) {
	t.Helper()
	h := Of(st)
	got := h.GetLevel() + ": " + h.GetText() + ". " + h.GetGroups()[0].GetReason()
	if !strings.HasPrefix(got, want) {
		t.Errorf("%s: got %q, want %q", name, got, want)
	}
}

func TestOf_Requests(t *testing.T) {
	const well = "ok: All is well"
	for rows, want := range map[string]string{
		"":                                      well,
		"served//50/0 refused/invalid/20/0":     well,
		"refused/key/3/0 refused/not_found/3/0": well,
		"abandoned/canceled/90/0":               well,
		"abandoned/timeout/2/0":                 well,
		"served//50/0 abandoned/timeout/20/0":   well,

		"served//9/0 refused/limit/90/0":       "notice: Serving, but some clients are refused",
		"served//50/0 refused/overload/5/0":    "warning: Some requests for chat are refused for overload",
		"served//50/0 failed/cut/1/20":         "warning: Serving, but requests for chat failed in the last minute",
		"served//13/0 failed/server/7/8":       "critical: Some requests for chat fail",
		"served//13/0 failed/server/7/20":      "warning: Serving, but requests for chat failed",
		"served//50/20 abandoned/timeout/20/0": "critical: Clients of chat are not served. 20 of the last minute's 70",
		"served//50/20 failed/gate/10/0":       "critical: Clients of chat are not served",
		"failed/server/2/0":                    "critical: Some requests for chat fail",
		"served//1/50 failed/server/1/30":      "critical: Some requests for chat fail",
		"served//20/0 failed/server/10/1": "critical: Some requests for chat fail. " +
			"10 of the last minute's 30 requests failed with an error of the model server",
	} {
		expect(t, rows, fleet(true, rows), want)
	}
}

func TestOf_AServerWhoseErrorsAreHidden(t *testing.T) {
	st := fleet(true, "served//85/0")
	st.ProblemDetails = []*pb.Problem{{Code: "server-errors", Group: "chat", NodeId: "n2"}}
	expect(t, "with retries", st, "warning: Serving, with 1 problem")
	pool := describe.NewPool(st.GetGroups()[0], st)
	if pool.Serving != 2 || !pool.Servers[0].Healthy() || pool.Servers[1].Healthy() {
		t.Errorf("the pool is %+v", pool)
	}
}

func TestOf_Cluster(t *testing.T) {
	losePrimary := func(st *pb.StatusResponse) { st.Primaries[0].NodeId = "" }
	loseQuorum := func(st *pb.StatusResponse) {
		losePrimary(st)
		st.LeaderId = ""
		st.Members[0].Reachable = false
		st.Gates[0].Traffic = nil
	}
	drain := func(st *pb.StatusResponse) { st.Drains = []*pb.Drain{{Group: "chat", NodeId: "n1"}} }

	for name, c := range map[string]struct {
		change           func(*pb.StatusResponse)
		balanced, single string
	}{
		"no primary": {losePrimary, "ok:", "critical: Clients of chat are not served. it has no working primary"},
		"no quorum": {
			loseQuorum,
			"warning: Serving, but quorum is lost",
			"critical: Clients of chat are not served, and quorum is lost",
		},
		"a switchover": {drain, "ok:", "notice: Requests for chat wait for a switchover"},
		"stale":        {func(st *pb.StatusResponse) { st.LeaderContactMs = 6000 }, "warning: Stale", "warning: Stale"},
		"a rollout": {
			func(st *pb.StatusResponse) { st.Rollouts = []*pb.Rollout{{Group: "chat"}} },
			"notice: Serving, with a rollout", "notice: Serving, with a rollout",
		},
		"a silent gate": {
			func(st *pb.StatusResponse) { st.SilentAppGates = []*pb.AppGateStatus{{Name: "shop"}} },
			"critical: Clients of the application gate shop", "critical: Clients of the application gate shop",
		},
		"a replaced gate": {
			func(st *pb.StatusResponse) {
				st.SilentAppGates = []*pb.AppGateStatus{{Name: "old", ReportedAgoMs: 30000}}
				st.AppGates[0].UptimeMs = 20000
				st.ProblemDetails = []*pb.Problem{{}}
			},
			"warning: Serving, with 1 problem", "warning: Serving, with 1 problem",
		},
		"a silent gate beside an older one": {
			func(st *pb.StatusResponse) {
				st.SilentAppGates = []*pb.AppGateStatus{{Name: "shop", ReportedAgoMs: 30000}}
				st.AppGates[0].UptimeMs = 90000
			},
			"critical: Clients of the application gate shop", "critical: Clients of the application gate shop",
		},
		"a promotion": {
			func(st *pb.StatusResponse) { st.Groups[0].Phase = pb.GroupPhase_GROUP_PHASE_GRANTED },
			"ok:", "warning: Requests for chat wait for a server",
		},
		"a failed GET": {
			func(st *pb.StatusResponse) {
				st.AppGates[0].Traffic.ByGroup = map[string]*pb.GroupTraffic{
					"chat": {Requests: &pb.RequestCounts{ServerErrors: 1}},
				}
			},
			"warning: Serving, but requests for chat failed", "warning: Serving, but requests for chat failed",
		},
	} {
		for balanced, want := range map[bool]string{true: c.balanced, false: c.single} {
			st := fleet(balanced, "")
			c.change(st)
			expect(t, name, st, want)
		}
	}

	st := fleet(false, "served//5/0")
	losePrimary(st)
	expect(t, "a fallback serves", st, "ok:")
}
