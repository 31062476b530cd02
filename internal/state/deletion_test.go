// SPDX-License-Identifier: Apache-2.0

package state_test

import (
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// An epoch never comes back: neither for a writer of the deleted group, nor in the new one.
func TestDeleteGroup_EpochsGrowOn(t *testing.T) {
	m := newMachine(t)
	must(t, m, report("g", "n1"))
	old := must(t, m, cmdGrant(&pb.Grant{Group: "g", Holder: "n1"})).GetEpoch()
	g := leavingNothing(t, m, "g")
	must(t, m, cmdDeleteGroup("g", g.GetEpoch(), g.GetLastRenew()))
	late := func() *pb.Command {
		return sessions(opPut(&pb.PutRequest{Session: &pb.Session{Group: "g", Id: "s", Epoch: old}}))
	}
	want(t, apply(t, m, late()), codeFenced)
	must(t, m, report("g", "n2"))
	want(t, apply(t, m, late()), codeFenced)
	if again := must(t, m, cmdGrant(&pb.Grant{Group: "g", Holder: "n2"})).GetEpoch(); again <= old {
		t.Errorf("epoch %d follows epoch %d", again, old)
	}
	want(t, apply(t, m, late()), codeFenced)
	if first := m.History("g", 0); len(first) != 1 || first[0].GetNumber() != 1 {
		t.Errorf("the new group begins with the history %v", first)
	}
}

// One entry is one epoch: it must not have two holders.
func TestDeleteGroup_NotInTheEntryOfItsGrant(t *testing.T) {
	m := newMachine(t)
	must(t, m, report("g", "n1"))
	applied, _ := m.Applied()
	at := applied + 1
	rs := applyAt(t, m, at,
		cmdGrant(&pb.Grant{Group: "g", Holder: "n1"}),
		cmdRelease(&pb.Release{Group: "g", Holder: "n1", Epoch: at}),
		cmdRemoveInstance("g", "n1"),
		cmdDeleteGroup("g", at, at),
		report("g", "n2"),
		cmdGrant(&pb.Grant{Group: "g", Holder: "n2"}))
	want(t, rs[3], codeConflict)
	want(t, rs[5], codeConflict)
}

func TestDeleteGroup_RefusedInARollout(t *testing.T) {
	m := rolloutMachine(t)
	must(t, m, wantModel("g", "1"), cmdStart("g", "2"))
	g := leavingNothing(t, m, "g")
	r := want(t, apply(t, m, cmdDeleteGroup("g", g.GetEpoch(), g.GetLastRenew())), codePrecondition)
	if r.GetMessage() != "a rollout of group g is under way" {
		t.Errorf("it says %q", r.GetMessage())
	}
}
