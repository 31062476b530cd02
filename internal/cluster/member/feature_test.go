// SPDX-License-Identifier: Apache-2.0

package member

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (w *world) upgraded(ids ...raft.ServerID) *world { return w.supporting(feature.Highest, ids...) }

// supporting makes nodes report a level and a role certificate, now and in their last Hello.
func (w *world) supporting(level uint32, ids ...raft.ServerID) *world {
	for _, id := range ids {
		w.at[addr(id)].FeatureLevel, w.at[addr(id)].RoleCertificate = level, true
		w.seen[id] = Seen{FeatureLevel: level, RoleCertificate: true}
	}
	return w
}

func wantRefusal(t *testing.T, err error, texts ...string) {
	t.Helper()
	wantIs(t, err, hastate.ErrPrecondition)
	for _, text := range texts {
		if !strings.Contains(err.Error(), text) {
			t.Errorf("no %q in: %v", text, err)
		}
	}
}

func TestFound(t *testing.T) {
	neverHeard := func(w *world) {
		w.silence("n3")
		delete(w.seen, "n3")
	}
	for name, tc := range map[string]struct {
		change func(*world)
		want   string
		waits  time.Duration
	}{
		"all founders respond": {func(*world) {}, "found c1 level=5 roles=true", 0},
		"an existing cluster":  {func(w *world) { w.unborn = false }, "", 0},
		"a founder without role": {
			func(w *world) { w.at[addr("n3")].RoleCertificate = false },
			"found c1 level=5 roles=false",
			0,
		},
		"a founder has crashed":   {func(w *world) { w.silence("n3") }, "found c1 level=5 roles=true", 0},
		"one is never heard from": {neverHeard, "found c1 level=5 roles=false", founderTimeout},
		"one restarts late": {func(w *world) {
			hello := w.at[addr("n3")]
			neverHeard(w)
			time.AfterFunc(founderInterval/2, func() { w.locked(func() { w.at[addr("n3")] = hello }) })
		}, "found c1 level=5 roles=true", founderInterval},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld("n1", "n2", "n3").upgraded("n2", "n3")
				w.unborn = true
				tc.change(w)
				m := newMembership(t, w)
				m.cfg.RoleCertificate = true
				start := time.Now()
				err := m.Found(t.Context(), "c1")
				if err != nil || w.story() != tc.want || time.Since(start) != tc.waits {
					t.Errorf("did %q after %v: %v", w.story(), time.Since(start), err)
				}
			})
		})
	}
}

func TestUpgrade(t *testing.T) {
	w := newWorld("n1", "n2", "n3").upgraded("n2", "n3")
	m := newMembership(t, w)
	_, err := m.Upgrade(t.Context(), &pb.UpgradeClusterRequest{Level: 6})
	wantRefusal(t, err, "level 5, not 6")
	for _, step := range []struct {
		level    uint32
		dryRun   bool
		previous uint32
		did      string
	}{
		{0, true, 1, ""},
		{5, false, 1, "raise 5"}, // as a cluster raises itself
		{0, false, 5, "raise 5"},
	} {
		resp, err := m.Upgrade(t.Context(), &pb.UpgradeClusterRequest{Level: step.level, DryRun: step.dryRun})
		reached := resp.GetLevel() == cmp.Or(step.level, 5)
		if err != nil || resp.GetPreviousLevel() != step.previous || !reached || w.story() != step.did {
			t.Errorf("%+v: %v, %v, did %q", step, resp, err, w.story())
		}
	}
}

func TestUpgrade_NamesEveryObstacle(t *testing.T) {
	w := newWorld("n1", "n2", "n3", "n4")
	w.add("r1", raft.Nonvoter)
	w.upgraded("n2", "n3", "n4", "r1")
	w.at[addr("n2")].FeatureLevel = 0 // rolled back since its last Hello
	w.at[addr("n4")].NodeId = "other"
	w.seen["n4"] = Seen{FeatureLevel: feature.Level4}
	w.silence("r1")
	delete(w.seen, "r1")
	w.records["r1"] = &pb.Member{NodeId: "r1", Address: addr("r1"), Version: "v0.7.0"}
	w.records["r2"] = &pb.Member{NodeId: "r2", Address: addr("r2")} // its join is in progress
	w.newcomer("r2", addr("r2"))
	w.at[addr("r2")].FeatureLevel = 0
	_, err := newMembership(t, w).Upgrade(t.Context(), &pb.UpgradeClusterRequest{})
	wantRefusal(t, err, "n2 supports only level 1", "n4 is unreachable", "r1 is unreachable",
		"r2 supports only level 1")
	if strings.Contains(err.Error(), "n3") || w.story() != "" {
		t.Errorf("%v, did %q", err, w.story())
	}
}

func TestUpgrade_OnlyBaselineDoesNotWaitForAMemberThatIsDown(t *testing.T) {
	w := newWorld("n1", "n2", "n3")
	w.add("r1", raft.Nonvoter)
	w.upgraded("n2", "n3", "r1")
	w.silence("n3")
	w.silence("r1")
	delete(w.seen, "r1") // it has been down since before this node started
	w.records["r1"] = &pb.Member{NodeId: "r1", Address: addr("r1"), Version: "v0.8.0"}
	m := newMembership(t, w)
	conf, _ := m.cfg.State.Configuration()
	err := m.allSupport(t.Context(), &plan{conf: conf}, feature.Baseline+1)
	wantRefusal(t, err, "n3 is unreachable", "r1 is unreachable")
	_, err = m.Upgrade(t.Context(), &pb.UpgradeClusterRequest{Level: feature.Baseline})
	if err != nil || w.story() != "raise 5" {
		t.Errorf("%v, did %q", err, w.story())
	}
}

func TestUpgrade_LeadershipLostWhileAsking(t *testing.T) {
	w := newWorld("n1", "n2").upgraded("n2")
	m := newMembership(t, w)
	m.cfg.Greet = func(ctx context.Context, address string) (*peerpb.HelloResponse, error) {
		w.locked(func() { w.state, w.leader = raft.Follower, "n2" })
		return w.greet(ctx, address)
	}
	_, err := m.Upgrade(t.Context(), &pb.UpgradeClusterRequest{})
	wantIs(t, err, hastate.ErrNotLeader)
	if w.story() != "" {
		t.Errorf("did %q", w.story())
	}
}

func TestJoin_RefusesAnOlderNode(t *testing.T) {
	const refusal = "node %s is older than"
	w := newWorld("n1", "n2", "n3")
	w.level = feature.Level4 // which the node supports
	w.newcomer("n4", addr("n4"))
	w.at[addr("n4")].FeatureLevel = feature.Level4
	m := newMembership(t, w)
	for _, id := range []string{"n4", "n2"} { // a new node, and a member that was rolled back
		_, err := m.Join(t.Context(), &peerpb.JoinRequest{
			NodeId:       id,
			Address:      id + ":1",
			Empty:        id == "n4",
			FeatureLevel: feature.Level4,
		})
		wantRefusal(t, err, fmt.Sprintf(refusal, id))
	}
	_, err := m.Add(t.Context(), "n4", addr("n4"), false)
	wantRefusal(t, err, fmt.Sprintf(refusal, "n4"))
	if w.story() != "" {
		t.Errorf("did %q", w.story())
	}
	w.upgraded("n4")
	_, err = m.Join(t.Context(), &peerpb.JoinRequest{
		NodeId:       "n4",
		Address:      addr("n4"),
		Empty:        true,
		FeatureLevel: feature.Baseline,
	})
	if err != nil {
		t.Error(err)
	}
}

func TestJoin_RefusesANodeBelowTheClusterLevel(t *testing.T) {
	const refusal = "node n4 supports only feature level 5, but the cluster is at level 6"
	w := newWorld("n1", "n2", "n3")
	w.level = feature.Baseline + 1
	w.newcomer("n4", addr("n4"))
	w.supporting(feature.Baseline, "n4")
	m := newMembership(t, w)
	join := &peerpb.JoinRequest{NodeId: "n4", Address: addr("n4"), Empty: true, FeatureLevel: feature.Baseline}
	_, err := m.Join(t.Context(), join)
	wantRefusal(t, err, refusal)
	_, err = m.Add(t.Context(), "n4", addr("n4"), false)
	wantRefusal(t, err, refusal)

	w.level = feature.Baseline
	if _, err = m.Join(t.Context(), join); err != nil {
		t.Error(err)
	}
}

func TestReadyForBaseline(t *testing.T) {
	w := newWorld("n1", "n2", "n3").upgraded("n2")
	m := newMembership(t, w)
	check := func(warning string) {
		t.Helper()
		got := strings.Join(m.LevelWarnings(), "\n")
		ready := warning == ""
		if m.ReadyForBaseline() != ready || (got == "") != ready || !strings.Contains(got, warning) {
			t.Errorf("ready: %t, with the warnings %q; want %q", m.ReadyForBaseline(), got, warning)
		}
	}
	check("stays at feature level 1, because node n3 is older than")
	w.upgraded("n3")
	check("")
	w.silence("n2")
	check("")
	delete(w.seen, "n2")
	w.records["n2"] = &pb.Member{NodeId: "n2", Version: "v0.7.0"}
	check("node n2 is older than")

	w.level = feature.Baseline
	if got := m.LevelWarnings(); got != nil {
		t.Errorf("after the raise: %q", got)
	}
}

func TestFeatureLevels(t *testing.T) {
	w := newWorld("n1", "n2", "n3").upgraded("n2")
	m := newMembership(t, w)
	check := func(cluster, available uint32, members map[string]uint32) {
		t.Helper()
		got := m.FeatureLevels()
		if !proto.Equal(got, &pb.FeatureLevels{Cluster: cluster, Available: available, Members: members}) {
			t.Errorf("got %v", got)
		}
	}
	check(1, 0, map[string]uint32{"n1": 5, "n2": 5, "n3": 1})
	delete(w.seen, "n3")
	check(1, 0, map[string]uint32{"n1": 5, "n2": 5})
	w.upgraded("n3")
	check(1, 5, map[string]uint32{"n1": 5, "n2": 5, "n3": 5})
	w.level = feature.Level4
	check(4, 5, map[string]uint32{"n1": 5, "n2": 5, "n3": 5})
	w.supporting(feature.Level4, "n3")
	check(4, 0, map[string]uint32{"n1": 5, "n2": 5, "n3": 4})
	w.unborn = true
	check(0, 0, nil)
}
