// SPDX-License-Identifier: Apache-2.0

package failsafe

import (
	"context"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

type voter struct {
	*Promises
	clock     clock.Fake
	group     *pb.Group
	level     uint32
	settled   uint64
	promoted  clock.Instant
	suspended bool
	all       map[string]*voter
	leads     bool
}

func (v *voter) Group(string) (*pb.Group, bool) { return v.group, v.group != nil }
func (v *voter) FeatureLevel() uint32           { return v.level }
func (v *voter) SettledConfiguration() uint64   { return v.settled }
func (v *voter) PromotedAt() clock.Instant      { return v.promoted }
func (v *voter) Configuration() (raft.Configuration, uint64) {
	return raft.Configuration{
		Servers: []raft.Server{{ID: "a"}, {ID: "b"}, {ID: "c"}, {ID: "replica", Suffrage: raft.Nonvoter}},
	}, v.settled
}

func (v *voter) reconfigure(index uint64) {
	for _, each := range v.all {
		each.settled = index
	}
}

var lease = election.NewLease("g", 5, time.Second, 0)

// threeVoters returns the holder of lease and one of the other two.
func threeVoters() (holder, other *voter) {
	all := map[string]*voter{}
	for _, id := range []string{"a", "b", "c"} {
		v := &voter{
			all:     all,
			level:   feature.Level3,
			settled: 1,
			group: &pb.Group{
				Name:      "g",
				Holder:    "a",
				Epoch:     5,
				LastRenew: 5,
				TtlMs:     1000,
				Phase:     pb.GroupPhase_GROUP_PHASE_SERVING,
			},
		}
		v.Promises = New(Config{
			State: v, Raft: v, Suspended: func() bool { return v.suspended }, Clock: &v.clock,
			CanGrant: func() bool { return v.leads },
			Ask:      func(_ context.Context, id string, req *pb.PromiseRequest) error { return all[id].Give(req) },
		})
		v.clock.Advance(time.Minute)
		all[id] = v
	}
	return all["a"], all["c"]
}

func TestCollect_OneRefusalIsEnough(t *testing.T) {
	for name, change := range map[string]func(holder, other *voter){
		"level 2":               func(h, _ *voter) { h.level = feature.Level2 },
		"recovering":            func(_, v *voter) { v.suspended = true },
		"pending configuration": func(_, v *voter) { v.settled = 0 },
		"newer configuration":   func(_, v *voter) { v.settled = 9 },
		"revoked":               func(_, v *voter) { v.group.Revoked = true },
		"newer epoch":           func(_, v *voter) { v.group.Epoch++ },
		"deleted":               func(_, v *voter) { v.group = nil },
	} {
		holder, other := threeVoters()
		change(holder, other)
		if holder.Collect(t.Context(), lease, lease.ValidUntil(), 0, 0) == nil {
			t.Errorf("%s: the lease was renewed", name)
		}
	}
}

func TestPromise_BindsForOneLease(t *testing.T) {
	holder, leader := threeVoters()
	err := holder.Collect(t.Context(), lease, lease.ValidUntil(), 0, 0)
	if err != nil || leader.WaitFrom("g") != leader.clock.Now() {
		t.Fatalf("the wait starts at %v: %v", leader.WaitFrom("g"), err)
	}
	leader.clock.Advance(election.WaiterTTL(time.Second))
	if leader.Close(leader.group) {
		t.Error("the leader may grant during its promise")
	}
	leader.clock.Advance(1)
	if !leader.Close(leader.group) {
		t.Error("the leader may not grant after its promise")
	}
	err = holder.Collect(
		t.Context(),
		election.NewLease("g", 6, time.Second, 0),
		lease.ValidUntil().Add(time.Second),
		0,
		0,
	)
	if err != nil {
		t.Errorf("the next epoch gets no promise: %v", err)
	}
	leader.promoted = leader.clock.Now()
	if leader.WaitFrom("other") != leader.promoted {
		t.Error("a new voter does not wait")
	}
}

func TestCollect_AfterExpiry(t *testing.T) {
	for name, change := range map[string]func(holder, other *voter){
		"nothing":             func(_, _ *voter) {},
		"a restart":           func(_, v *voter) { v.Promises = New(v.cfg) },
		"a grant":             func(_, v *voter) { v.Close(v.group) },
		"a working leader":    func(_, v *voter) { v.leads = true },
		"a membership change": func(h, _ *voter) { h.reconfigure(6) },
	} {
		holder, other := threeVoters()
		change(holder, other)
		if err := holder.Collect(t.Context(), lease, lease.ValidUntil(), 0, 0); err != nil {
			t.Errorf("%s: a valid lease is not renewed: %v", name, err)
		}
		other.clock.Advance(10200 * time.Millisecond) // 10 s on a slow clock, as a fast one counts them
		err := holder.Collect(t.Context(), lease, lease.ValidUntil().Add(10*time.Second), 0, 0)
		if (err == nil) != (name == "nothing") {
			t.Errorf("%s: reviving the lease: %v", name, err)
		}
	}
}
