// SPDX-License-Identifier: Apache-2.0

package api

import (
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/status/revision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestCompareRevisions(t *testing.T) {
	type running = map[string]revision.Revision
	first := revision.Revision{Number: 1, Hosts: map[string]string{"a": "a1", "b": "b1", "c": "c1"}}
	second := revision.Revision{Number: 2, Hosts: map[string]string{"a": "a2", "b": "b2", "c": "c1"}}
	pending, smaller := second, revision.Revision{Number: 3, Hosts: map[string]string{"a": "a1"}}
	pending.Pending = []string{"a", "b"}
	on := func(host string, r revision.Revision) revision.Revision {
		r.Host = host
		return r
	}
	for name, c := range map[string]struct {
		stored  revision.Revision
		running running
		want    string
	}{
		"no fleet": {running: running{"a": {}}},
		"unchanged host": {
			second,
			running{"a": on("a", second), "b": on("b", second), "c": on("c", first), "a-chat": {}},
			"",
		},
		"missed install": {
			first,
			running{"a": on("a", second), "b": on("b", first)},
			"the configuration of host b differs from revision 2",
		},
		"pending and down": {pending, running{"a": on("a", second)}, "the configuration of host b differs"},
		"only down":        {second, running{"a": on("a", second)}, ""},
		"no host has it": {
			second,
			running{"a": on("a", first), "b": on("b", first)},
			"the configuration of hosts a, b differs",
		},
		"removed but running": {
			smaller,
			running{"a": on("a", first), "b": on("b", first)},
			"host b is no longer in fleet.yaml",
		},
		"no revision": {
			second,
			running{"a": on("a", second), "b": {}},
			"no revision is known for the configuration of host b",
		},
	} {
		res := &pb.StatusResponse{}
		problems := compareRevisions(res, c.stored, c.running)
		lines := append(problem.Lines(problems), res.GetWarnings()...)
		if len(lines) != min(1, len(c.want)) || !strings.HasPrefix(strings.Join(lines, ""), c.want) {
			t.Errorf("%s: got %q, want %q", name, lines, c.want)
		}
	}
}

func TestAdviceNamesTheFleetFile(t *testing.T) {
	res := &pb.StatusResponse{
		LeaderId: "a",
		Members:  []*pb.Member{{NodeId: "a", Role: pb.MemberRole_MEMBER_ROLE_VOTER}, {NodeId: "b"}},
	}
	compareRevisions(res, revision.Revision{Number: 1}, nil)
	problems := addBackupSettings(res, map[string]bool{"a": false, "b": true}, nil)
	adviseFleet(res, problems)
	text := strings.Join(append(problem.Lines(problems), res.GetWarnings()...), "\n")
	if strings.Contains(text, "--") || !strings.Contains(text, "backup_to in fleet.yaml") {
		t.Error(text)
	}
}

func TestAdviceInAnInstancesReason(t *testing.T) {
	stored := &pb.Instance{Reason: "name one with --instance-model"}
	res := &pb.StatusResponse{Instances: []*pb.Instance{stored}}
	compareRevisions(res, revision.Revision{Number: 1}, nil)
	adviseFleet(res, nil)
	if got := res.GetInstances()[0].GetReason(); got != "name one with instance.model in fleet.yaml" {
		t.Error(got)
	}
	if !strings.Contains(stored.GetReason(), "--instance-model") {
		t.Error("the stored instance was changed")
	}
}

func TestAdviceDuringAnApply(t *testing.T) {
	res := &pb.StatusResponse{}
	group := &pb.Group{Name: "chat", DesiredModel: &pb.ModelRef{Name: "m", Version: "v1"}}
	problems := compareVersion(res, group, nil, "m:v2")
	stored := revision.Revision{Number: 2, Hosts: map[string]string{"a": "a2"}, Pending: []string{"a"}}
	problems = append(problems, compareRevisions(res, stored, map[string]revision.Revision{"removed": {Number: 1}})...)

	adviseToWait(problems)
	text := strings.Join(problem.Lines(problems), "\n")
	if strings.Count(text, "wait for it") != 3 || strings.Contains(text, "hactl apply") {
		t.Error(text)
	}
}
