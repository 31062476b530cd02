// SPDX-License-Identifier: Apache-2.0

package state_test

import (
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestDrill(t *testing.T) {
	const refused = pb.ResultCode_RESULT_CODE_PRECONDITION
	m := newMachine(t)
	set := func(group, node string, epoch, endID uint64) *pb.Result {
		return apply(t, m, &pb.Command{Op: &pb.Command_SetDrill{SetDrill: &pb.Drill{
			Id:     endID,
			Group:  group,
			NodeId: node,
			Epoch:  epoch,
			Done:   endID != 0,
			Fault:  pb.DrillFault_DRILL_FAULT_KILL_SERVER,
		}}})
	}
	grant := func(group, to string, epoch uint64, kind pb.TransitionKind) uint64 {
		return must(t, m, cmdGrant(&pb.Grant{
			Group:       group,
			Holder:      to,
			IfEpoch:     epoch,
			IfLastRenew: epoch,
			Kind:        kind,
			Reason:      "why",
		})).GetEpoch()
	}
	expect := func(group, reason string, failovers uint32) {
		t.Helper()
		got, n := m.History(group, 1)[0].GetReason(), groupOf(t, m, group).GetFailoversSinceCalm()
		if got != reason || n != failovers {
			t.Errorf("group %s: reason %q and %d failovers, want %q and %d", group, got, n, reason, failovers)
		}
	}
	must(t, m, setMember("n1"), setMember("n2"), configure("a", nil), configure("b", nil))
	a, b := grant("a", "n1", 0,
		pb.TransitionKind_TRANSITION_KIND_INITIAL), grant("b", "n2", 0, pb.TransitionKind_TRANSITION_KIND_INITIAL)
	want(t, set("a", "n1", a, 0), refused) // feature level 1
	must(t, m, raiseLevel(2))
	want(t, set("a", "n2", a, 0), refused)
	want(t, set("a", "n1", a-1, 0), refused)
	id := want(t, set("a", "n1", a, 0), pb.ResultCode_RESULT_CODE_OK).GetIndex()
	want(t, set("b", "n2", b, 0), refused) // one drill per cluster

	// Only the change that ends the drill's epoch is marked, and it does not count toward a hold.
	b = grant("b", "n1", b, pb.TransitionKind_TRANSITION_KIND_FAILOVER)
	expect("b", "why", 1)
	a = grant("a", "n2", a, pb.TransitionKind_TRANSITION_KIND_FAILOVER)
	expect("a", "drill: kill-server; why", 0)
	a = grant("a", "n1", a, pb.TransitionKind_TRANSITION_KIND_FAILOVER)
	expect("a", "why", 1)

	want(t, set("a", "n1", a, id+1), refused)
	want(t, set("a", "n1", a, id), pb.ResultCode_RESULT_CODE_OK)
	a = grant("a", "n2", a, pb.TransitionKind_TRANSITION_KIND_FAILOVER)
	expect("a", "why", 2)

	// A drill whose node was removed blocks nothing.
	want(t, set("b", "n1", b, 0), pb.ResultCode_RESULT_CODE_OK)
	must(t, m, &pb.Command{Op: &pb.Command_DeleteMember{DeleteMember: &pb.DeleteMember{NodeId: "n1"}}})
	want(t, set("a", "n2", a, 0), pb.ResultCode_RESULT_CODE_OK)
}
