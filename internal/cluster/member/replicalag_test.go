// SPDX-License-Identifier: Apache-2.0

package member

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/primary/eligibility"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestReplicas(t *testing.T) {
	const now = clock.Instant(time.Hour)
	for name, c := range map[string]struct {
		self            raft.ServerID
		applied, silent uint64
		fresh           bool
		entries, ms     uint64
	}{
		"behind":                                {"n1", 60, 0, true, 40, 39_000},
		"up to date":                            {"n1", 100, 0, true, 0, 0},
		"silent":                                {"n1", 100, 5000, true, 0, 5000},
		"never heard":                           {"n1", 0, 0, true, 0, 0},
		"seen by a cut-off peer":                {"r2", 100, 0, true, 0, 7000},
		"seen after a reboot":                   {"n1", 100, 0, false, 0, 90_000},
		"behind since before this node started": {"n1", 20, 0, true, 80, 90_000},
		"itself, cut off":                       {"r1", 100, 0, true, 0, 7000},
		"itself, after a reboot":                {"r1", 100, 0, false, 0, 90_000},
	} {
		synctest.Test(t, func(t *testing.T) {
			meter := LagMeter{
				FreshAsOf: func() (clock.Instant, bool) {
					if c.self == "n1" {
						return now, c.fresh
					}
					return now.Add(-7 * time.Second), c.fresh
				},
				StoredAt: func(index uint64) clock.Instant {
					return now.Add(-time.Duration(100-min(index, 100)) * time.Second)
				},
				LoggedBy: func(index uint64) time.Time {
					if c.fresh && index > 21 {
						return time.Time{}
					}
					return time.Now().Add(-90 * time.Second)
				},
			}
			got := meter.Replicas(c.self, []*pb.Member{
				{NodeId: "n1", Role: pb.MemberRole_MEMBER_ROLE_VOTER, AppliedIndex: 100},
				{
					NodeId:        "r1",
					Role:          pb.MemberRole_MEMBER_ROLE_REPLICA,
					AppliedIndex:  c.applied,
					LastContactMs: c.silent,
				},
			}, eligibility.OffSite{"r1": "b"}, now)
			if len(got) != 1 ||
				got[0].GetEntries() != c.entries ||
				got[0].GetMs() != c.ms ||
				got[0].GetKnown() != (c.applied > 0) {
				t.Errorf("%s: got %v, want %d entries and %d ms", name, got, c.entries, c.ms)
			}
			if problems := LagProblems(
				got,
				func(string) bool { return true },
			); (len(problems) > 0) != (c.ms >= 30_000) {
				t.Errorf("%s: problems %q", name, problems)
			}
		})
	}
}

func TestCollector(t *testing.T) {
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(LagCollector(func() []*pb.ReplicaLag {
		return []*pb.ReplicaLag{{NodeId: "r1", Known: true, Entries: 7, Ms: 1500}, {NodeId: "r2"}}
	}))
	families, err := registry.Gather()
	if err != nil || len(families) != 2 {
		t.Fatal(families, err)
	}
	for _, f := range families {
		want := 7.0
		if strings.HasSuffix(f.GetName(), "_seconds") {
			want = 1.5
		}
		if m := f.GetMetric(); len(m) != 1 || m[0].GetGauge().GetValue() != want {
			t.Errorf("got %v, want %v for r1 alone", f, want)
		}
	}
}
