// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/observe/headline"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// fleetOf16 has four hosts, each with three chat servers and one for embeddings.
func fleetOf16() *pb.StatusResponse {
	st := &pb.StatusResponse{
		LeaderId: "10.0.0.8",
		Quorum:   &pb.Quorum{Voters: 4, Reachable: 4, CanLose: 1},
		Groups: []*pb.Group{
			{Name: "chat", Holder: "10.0.0.8-chat-gpu0", Phase: pb.GroupPhase_GROUP_PHASE_SERVING},
			{Name: "embed", Holder: "10.0.0.8-embed-gpu3", Phase: pb.GroupPhase_GROUP_PHASE_SERVING},
		},
	}
	for _, host := range []string{"10.0.0.10", "10.0.0.11", "10.0.0.8", "10.0.0.9"} {
		st.Members = append(st.Members, &pb.Member{
			NodeId:    host,
			Address:   host + ":7001",
			Reachable: true,
			Version:   "v1",
		})
		st.Gates = append(st.Gates, &pb.GateStatus{
			NodeId:  host,
			Traffic: &pb.GateTraffic{Groups: []*pb.GroupLoad{{Group: "chat", Balanced: true, Queued: 2}}},
		})
		for gpu, group := range []string{"chat", "chat", "chat", "embed"} {
			id := fmt.Sprintf("%s-%s-gpu%d", host, group, gpu)
			load := &pb.GroupLoad{
				Group:    group,
				Balanced: true,
				Server:   &pb.ServerLoad{Running: 4, Waiting: 1, Requests: 30, InPool: true},
			}
			st.Members = append(st.Members, &pb.Member{
				NodeId:    id,
				Address:   fmt.Sprint(host, ":701", gpu),
				Reachable: true,
				Version:   "v1",
			})
			st.Instances = append(st.Instances, &pb.Instance{
				NodeId: id,
				Group:  group,
				State:  pb.InstanceState_INSTANCE_STATE_READY,
			})
			st.Gates = append(st.Gates, &pb.GateStatus{
				NodeId:  id,
				Traffic: &pb.GateTraffic{Groups: []*pb.GroupLoad{load}},
			})
			st.Replicas = append(st.Replicas, &pb.ReplicaLag{NodeId: id, Known: true, Ms: 900})
			if group == "chat" {
				st.ResumeSupport = append(st.ResumeSupport, &pb.ResumeSupport{
					Group:  group,
					NodeId: id,
					Model:  "qwen3",
					Detail: "text",
				})
			}
		}
	}
	return st
}

func TestStatus_Fleet(t *testing.T) {
	st := fleetOf16()
	show := func(inOrder ...string) string {
		t.Helper()
		p := table{&page{out: new(bytes.Buffer), width: 80}}
		st.Headline = headline.Of(st)
		statusTable(p, st)
		p.flush()
		rest := strings.Join(strings.Fields(p.out.String()), " ")
		for _, want := range inOrder {
			var found bool
			if _, rest, found = strings.Cut(rest, want); !found {
				t.Fatalf("want %q next in:\n%s", want, p.out)
			}
		}
		return p.out.String()
	}
	out := show("All is well (served: chat, embed)", "chat 10.0.0.9 chat-gpu2 serving 4 1 8%",
		"chat 10.0.0.10 chat-gpu0", "embed 10.0.0.8 embed-gpu3 serving 4 1 25%",
		"chat: 12 of 12 serving, 8 waiting at gates", "resume in chat on 12 servers", "20 of 20 reachable on 4 hosts")
	if strings.Count(out, "\n") > 24 {
		t.Errorf("it does not fit a terminal of 80 by 24:\n%s", out)
	}
	st.Members[1].Reachable, st.Gates[1].Traffic = false, nil
	st.Gates[2].Traffic.Groups[0].Server.InPool, st.Replicas[1].Ms = false, 9000
	show("chat-gpu0 unreachable", "chat-gpu1 standby", "chat: 10 of 12 serving", "19 of 20 reachable",
		"lag of replica 10.0.0.10-chat-gpu1")
	st.LeaderId, st.Replicas[2].OffSiteZone = "", "west"
	if out := show("(off-site, zone west)"); strings.Count(out, "lag of replica") != 1 {
		t.Errorf("without a leader, want only the off-site replica's lag:\n%s", out)
	}
}

func TestStatus_HealthyServersShareALine(t *testing.T) {
	st := &pb.StatusResponse{
		LeaderId: "h0",
		Groups:   []*pb.Group{{Name: "chat", Holder: "h0-gpu0", Phase: pb.GroupPhase_GROUP_PHASE_SERVING}},
	}
	for i := range 128 {
		id := fmt.Sprintf("h%d-gpu%d", i/8, i%8)
		load := &pb.GroupLoad{Group: "chat", Balanced: true, Server: &pb.ServerLoad{Running: 2, InPool: i != 9}}
		st.Members = append(st.Members, &pb.Member{
			NodeId:    id,
			Address:   fmt.Sprint("h", i/8, ":701", i%8),
			Reachable: true,
		})
		st.Instances = append(st.Instances, &pb.Instance{
			NodeId: id,
			Group:  "chat",
			State:  pb.InstanceState_INSTANCE_STATE_READY,
		})
		st.Gates = append(st.Gates, &pb.GateStatus{NodeId: id, Traffic: &pb.GateTraffic{Groups: []*pb.GroupLoad{load}}})
		st.AppGates = append(st.AppGates, &pb.AppGateStatus{
			Name:    fmt.Sprint("app", i),
			Version: "v1",
			Traffic: &pb.GateTraffic{Requests: &pb.RequestCounts{Served: 1}},
		})
	}
	st.AppGates[5].Traffic.Requests.Failed = 3
	p := table{&page{out: new(bytes.Buffer), width: 80}}
	statusTable(p, st)
	p.flush()
	for _, want := range []string{
		"chat 16 hosts 127 servers serving 254 0",
		"chat h1 gpu1 standby 2 0",
		"127 gates - v1 127 0",
		"app5 - v1 1 3",
	} {
		if !strings.Contains(strings.Join(strings.Fields(p.out.String()), " "), want) ||
			strings.Count(p.out.String(), "\n") > 12 {
			t.Fatalf("want %q in at most 12 lines:\n%s", want, p.out)
		}
	}
}

func TestStatus_ShowsCrashesAgesAndUnservedRequests(t *testing.T) {
	hoursAgo := time.Now().Add(-3 * time.Hour).UnixMilli()
	st := fleetOf16()
	st.ProblemDetails = []*pb.Problem{{Code: "other", Text: "old", SinceUnixMs: hoursAgo}, {Code: "other", Text: "new"}}
	st.AppGates = []*pb.AppGateStatus{{Name: "shop", Traffic: &pb.GateTraffic{Refused: 5, Abandoned: 2}}}
	st.Uptimes = []*pb.ServerUptime{{
		Group:     "chat",
		NodeId:    "10.0.0.9-chat-gpu1",
		UptimeMs:  300_000,
		Restarts:  new(uint32(2)),
		LastEvent: &pb.ServerEvent{Kind: "crashed", UnixMs: hoursAgo, Reason: "exit code 1"},
	}}
	p := table{&page{out: new(bytes.Buffer), width: 80}}
	statusTable(p, st)
	p.flush()
	for _, want := range []string{
		"problem: old (for 3h) [other] problem: new [other] GROUP",
		"5m chat 10.0.0.9 chat-gpu2",
		"10.0.0.9-chat-gpu1 chat 5m 2 crashed 3h ago: exit code 1",
		"5 refused, 2 abandoned chat:",
		"last minute: 0 served, 5 refused, 2 abandoned",
	} {
		if !strings.Contains(strings.Join(strings.Fields(p.out.String()), " "), want) {
			t.Errorf("want %q in:\n%s", want, p.out)
		}
	}
}

func TestStatus_ShowsFailuresRolloutsAndLastLines(t *testing.T) {
	st := fleetOf16()
	st.Gates[0].Traffic.Outcomes = []*pb.OutcomeCount{{Group: "chat", Outcome: "failed", Reason: "cut", Count: 1}}
	st.Rollouts = []*pb.Rollout{{
		Group:     "embed",
		Target:    &pb.ModelRef{Name: "e5", Version: "v2"},
		Phase:     pb.RolloutPhase_ROLLOUT_PHASE_RUNNING,
		Instances: []*pb.RolloutInstance{{State: pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_PASSED}, {}},
	}}
	now := time.Now().UnixMilli()
	st.Uptimes = []*pb.ServerUptime{
		{
			LastEvent: &pb.ServerEvent{
				NodeId: "a",
				Kind:   "crashed",
				UnixMs: now,
				Output: []string{"no\x1b[2J\u202e memory"},
			},
		},
		{LastEvent: &pb.ServerEvent{NodeId: "b", Kind: "crashed", UnixMs: now, OutputWithheld: true}},
	}
	st.Headline = headline.Of(st)
	p := table{&page{out: new(bytes.Buffer)}}
	statusTable(p, st)
	p.flush()
	for _, want := range []string{
		"Some requests for chat fail (served: embed)\nmodel chat: some requests fail: 1 of",
		"rollout of embed to e5:v2: running, 1 of 2 servers done",
		"last lines of a before its crash",
		" memory\n",
		"'hactl logs b'",
	} {
		if !strings.Contains(p.out.String(), want) || strings.ContainsAny(p.out.String(), "\x1b\u202e") {
			t.Errorf("want %q in:\n%s", want, p.out)
		}
	}
}
