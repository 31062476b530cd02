// SPDX-License-Identifier: Apache-2.0

package member

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// outage is a cluster with a dead voter timeout of a minute in which some voters are down.
type outage struct {
	*world
	t    *testing.T
	m    *Membership
	dead []raft.ServerID
}

func newOutage(t *testing.T, voters []raft.ServerID, dead ...raft.ServerID) *outage {
	t.Helper()
	o := &outage{world: newWorld(voters...), t: t, dead: dead}
	o.level, o.m = 2, newMembership(t, o.world)
	o.m.cfg.DeadVoterTimeout, o.m.cfg.Heartbeat = time.Minute, time.Millisecond
	o.silence(dead...)
	o.after(0)
	return o
}

// after advances the clock while the live members keep responding, then reconciles.
func (o *outage) after(d time.Duration) {
	o.t.Helper()
	o.clock.Advance(d)
	for _, s := range o.conf.Servers {
		if !slices.Contains(o.dead, s.ID) {
			o.answered[s.ID] = o.clock.Now()
		}
	}
	for range 8 {
		if err := o.m.pass(o.t.Context()); err != nil {
			o.t.Fatal(err)
		}
	}
}

func (o *outage) join(id raft.ServerID, voter bool) {
	o.add(id, raft.Nonvoter)
	o.records[string(id)].PromoteWhenCaughtUp = voter
	o.after(0)
}

func (o *outage) wantVoters(want ...raft.ServerID) {
	o.t.Helper()
	if got := (&plan{conf: o.conf}).voters("", ""); !slices.Equal(got, want) {
		o.t.Fatalf("voters are %v, want %v, after: %s", got, want, o.story())
	}
}

func (o *outage) wantWarning(text string) {
	o.t.Helper()
	if got := strings.Join(o.m.DeadVoterWarnings(), "\n"); !strings.Contains(got, text) {
		o.t.Errorf("warnings are %q, want %q", got, text)
	}
}

var three = []raft.ServerID{"n1", "n2", "n3"}

func TestDeadVoter_IsReplaced(t *testing.T) {
	o := newOutage(t, three, "n3")
	o.wantWarning("voter n3 is down and has no replacement")
	o.join("n4", true)
	o.wantWarning("voter n3 is replaced by n4, and will be removed")
	o.after(time.Minute - time.Second)
	o.wantVoters("n1", "n2", "n3", "n4")
	o.after(time.Second)
	o.wantVoters("n1", "n2", "n4")
	const target = "RemoveDeadVoter node_id=n3 replacement=n4"
	want := "audit " + target + " Started, remove n3, forget n3, audit " + target + " OK"
	if !strings.Contains(o.story(), want) {
		t.Errorf("got %q, want %q", o.story(), want)
	}
	if got := o.m.DeadVoterWarnings(); got != nil || o.records["n4"].GetReplaces() != "" {
		t.Errorf("left over: %q, %v", got, o.records["n4"])
	}
	_, err := o.m.Join(t.Context(), &peerpb.JoinRequest{NodeId: "n3", Address: addr("n3"), FeatureLevel: 5})
	if err == nil || !strings.Contains(err.Error(), "start a node with a new --data-dir") {
		t.Errorf("the removed node is told: %v", err)
	}
}

func TestDeadVoter_NeedsItsOwnReplacement(t *testing.T) {
	o := newOutage(t, []raft.ServerID{"n1", "n2", "n3", "n4", "n5"}, "n4", "n5")
	o.join("r1", false)
	o.after(time.Hour)
	o.wantVoters("n1", "n2", "n3", "n4", "n5")
	o.join("n6", true)
	o.after(time.Hour)
	o.wantVoters("n1", "n2", "n3", "n5", "n6")
}

func TestDeadVoter_TimerRestartsWithTheTerm(t *testing.T) {
	o := newOutage(t, three, "n3")
	o.join("n4", true)
	o.after(time.Minute - time.Second)
	o.term, o.barrier = 5, 5
	o.after(0)
	o.after(time.Minute - time.Second)
	o.wantVoters("n1", "n2", "n3", "n4")
	o.after(time.Second)
	o.wantVoters("n1", "n2", "n4")
}

func TestDeadVoter_Stays(t *testing.T) {
	for name, change := range map[string]func(*outage){
		"the flag is not set":       func(o *outage) { o.m.cfg.DeadVoterTimeout = 0 },
		"the replacement is behind": func(o *outage) { o.seen["n6"] = Seen{Applied: 1, Version: "v1"} },
		"the replacement is down":   func(o *outage) { o.dead = append(o.dead, "n6") },
		"its lease is running": func(o *outage) {
			o.groups, o.leaseLeft = []*pb.Group{{Holder: "n5"}}, time.Second
		},
		"it was back in between": func(o *outage) {
			o.dead = nil
			o.after(0)
			o.dead = []raft.ServerID{"n5"}
		},
	} {
		t.Run(name, func(t *testing.T) {
			o := newOutage(t, []raft.ServerID{"n1", "n2", "n3", "n4", "n5"}, "n5")
			o.join("n6", true)
			change(o)
			o.after(time.Hour)
			o.wantVoters("n1", "n2", "n3", "n4", "n5", "n6")
		})
	}
}

func TestDeadVoter_Level1(t *testing.T) {
	o := newOutage(t, three, "n3")
	o.level = 1
	o.join("n4", true)
	o.after(time.Hour)
	o.wantVoters("n1", "n2", "n3", "n4")
	if got := o.records["n4"].GetReplaces(); got != "" {
		t.Errorf("a level-2 field was written: %q", got)
	}
}

// With a voter down, the promotion itself can cost the leader its quorum.
func TestDeadVoter_LeaderChangesDuringThePromotion(t *testing.T) {
	o := newOutage(t, three, "n3")
	o.add("n4", raft.Nonvoter)
	o.records["n4"].PromoteWhenCaughtUp = true
	o.raftErr = raft.ErrLeadershipLost
	if err := o.m.pass(t.Context()); err == nil {
		t.Fatal("the promotion was not interrupted")
	}
	o.raftErr, o.term, o.barrier = nil, 5, 5
	o.AddVoter("n4", "n4", o.index, 0) // the next leader commits the entry
	o.after(0)
	o.after(time.Minute)
	o.wantVoters("n1", "n2", "n4")
}
