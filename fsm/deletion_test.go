// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestDeleteGroup_LeavesNothing(t *testing.T) {
	m := newMachine(t)
	must(t, m, registerModel("m", "1", digestA), registerModel("m", "2", digestB), report("gg", "n1"))
	must(t, m, cmdGrant(&pb.Grant{Group: "gg", Holder: "n1"}))
	others := m.Records()
	must(
		t, m, report("g", "n1"), report("g", "n2"), wantModel("g", "1"), cmdStart("g", "2"), cmdSteer("g", abort),
		cmdSteer("g", abort),
	)
	for range 3 {
		g, _ := m.Group("g")
		epoch := must(t, m, cmdGrant(&pb.Grant{
			Group:       "g",
			Holder:      "n1",
			IfEpoch:     g.GetEpoch(),
			IfLastRenew: g.GetLastRenew(),
		})).GetEpoch()
		must(t, m, cmdServing("g", "n1", epoch, 1))
	}
	flush(t, m) // what is only in the file goes, too
	before := leavingNothing(t, m, "g")
	feed, err := m.Subscribe(m.Revision())
	if err != nil {
		t.Fatal(err)
	}
	defer feed.Close()
	changed := m.ChangedIn("g")
	must(t, m, cmdDeleteGroup("g", before.GetEpoch(), before.GetLastRenew()))

	if got := m.Records(); got != others {
		t.Errorf("%d records are left, want %d", got, others)
	}
	if n := len(m.History("gg", 0)); n != 1 {
		t.Errorf("another group has %d transitions, want 1", n)
	}
	select {
	case <-changed:
	default:
		t.Error("who waits for a change of the group was not told")
	}
	events, err := feed.Next(t.Context())
	if err != nil ||
		len(events) != 1 ||
		!events[0].Removed ||
		events[0].Group.GetEpoch() != before.GetEpoch() ||
		events[0].Group.GetHolder() != "" {
		t.Errorf("events %v, %v", events, err)
	}
	want(t, apply(t, m, cmdDeleteGroup("g", 0, 0)), codeNotFound)
}

func TestDeleteGroup_Refused(t *testing.T) {
	m := newMachine(t)
	must(t, m, report("g", "n1"), report("g", "n2"), put("g", "s", "v"))
	must(t, m, cmdGrant(&pb.Grant{Group: "g", Holder: "n1"}))
	for name, seen := range map[string][2]uint64{"epoch": {1, 2}, "renewal": {2, 1}} {
		if r := apply(t, m, cmdDeleteGroup("g", seen[0], seen[1])); r.GetCode() != codeConflict {
			t.Errorf("with another %s: %v", name, r)
		}
	}
	refused := func(why string) {
		t.Helper()
		r := want(t, apply(t, m, cmdDeleteGroup("g", 2, 2)), codePrecondition)
		if r.GetMessage() != "group g has "+why {
			t.Errorf("it says %q, want that it has %s", r.GetMessage(), why)
		}
	}
	must(t, m, cmdRemoveInstance("g", "n1"))
	refused("instances")
	// The count of the instances is that of the file after a restart.
	closeMachine(t, m)
	m = open(t, quiet(m.opts.Path))
	defer func() { closeMachine(t, m) }()
	refused("instances")
	must(t, m, cmdRemoveInstance("g", "n2"))
	refused("sessions")
	must(t, m, sessions(opDelete(deletion("g", "s"))), cmdDeleteGroup("g", 2, 2))
}
