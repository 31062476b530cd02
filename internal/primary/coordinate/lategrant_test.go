// SPDX-License-Identifier: Apache-2.0

package coordinate_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// pausedWithoutPrimary is a group whose primary n1 was lost, with standbys that may not take over
// by themselves.
func pausedWithoutPrimary(t *testing.T, standbys ...string) (*cluster, *pb.Group) {
	t.Helper()
	cl := newCluster(t, append([]string{"n1"}, standbys...)...)
	cl.lead(1)
	cl.serves("n1")
	cl.log.Change("g", func(g *pb.Group) { g.Paused = true })
	cl.server("n1").Die()
	var seen *pb.Group
	wait.Until(t, patience, func() error {
		if seen, _ = cl.log.Group("g"); seen.GetPhase() != vacant {
			return errors.New("n1 has it still")
		}
		return nil
	})
	return cl, seen
}

// Nothing is taken from anybody: a candidate that refuses is asked again.
func TestFailoverOfAVacantGroupIsPatient(t *testing.T) {
	cl, _ := pausedWithoutPrimary(t, "n2")
	var asked atomic.Int32
	cl.mu.Lock()
	cl.onNominate = func(string, *peerpb.NominateRequest) error {
		if asked.Add(1) == 1 {
			return errors.New("not yet")
		}
		return nil
	}
	cl.mu.Unlock()
	if tr, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g"}); err != nil || tr.GetTo() != "n2" {
		t.Errorf("%v, %v", tr, err)
	}
}

const lateNomination = 7

// late commits what was on its way to the log since before: a node had consented to that under the
// nomination lateNomination.
func (cl *cluster) late(node string, seen *pb.Group, cmd *pb.Command) {
	cl.tb.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	r := cl.nodes[node].h.Nominate(ctx, &peerpb.NominateRequest{
		Group:      "g",
		Nomination: lateNomination,
		Epoch:      seen.GetEpoch(),
		TtlMs:      2000,
	})
	if !r.GetConsent() {
		cl.tb.Errorf("%s does not consent: %v", node, r)
	}
	if r := cl.log.Commit(cmd); r.GetCode() != pb.ResultCode_RESULT_CODE_OK {
		cl.tb.Errorf("%v: %v", cmd, r)
	}
}

// grantedLate has a group that nobody holds granted to n2 as soon as somebody is nominated.
func (cl *cluster) grantedLate(seen *pb.Group) {
	grant := sync.OnceFunc(func() {
		cl.late("n2", seen, &pb.Command{Op: &pb.Command_Grant{Grant: &pb.Grant{
			Group:       "g",
			Holder:      "n2",
			TtlMs:       2000,
			IfEpoch:     seen.GetEpoch(),
			IfLastRenew: seen.GetLastRenew(),
			Nomination:  lateNomination,
			Kind:        pb.TransitionKind_TRANSITION_KIND_FORCED,
		}}})
	})
	cl.mu.Lock()
	defer cl.mu.Unlock()
	cl.onNominate = func(string, *peerpb.NominateRequest) error {
		grant()
		return nil
	}
}

// An operator who sees no primary may be as fast as a grant that is on its way to the log. What he
// wants is done then: the new primary stays, and he need not wait for its lease to end.
func TestFailoverOfAVacantGroupThatIsGranted(t *testing.T) {
	cl, seen := pausedWithoutPrimary(t, "n2")
	cl.grantedLate(seen)
	epoch := seen.GetEpoch()
	tr, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g", IfEpoch: &epoch})
	if err != nil || tr.GetTo() != "n2" || tr.GetEpochBefore() != epoch {
		t.Errorf("%v, %v", tr, err)
	}
	cl.serves("n2")
}

// The same holds if the candidate refuses its nomination, as it does once it knows of that grant.
func TestFailoverOfAVacantGroupThatIsGrantedWhileRefused(t *testing.T) {
	cl, seen := pausedWithoutPrimary(t, "n2")
	cl.grantedLate(seen)
	cl.mu.Lock()
	grant := cl.onNominate
	cl.onNominate = func(node string, req *peerpb.NominateRequest) error {
		return errors.Join(grant(node, req), errors.New("it already holds the lease"))
	}
	cl.mu.Unlock()
	if tr, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g"}); err != nil || tr.GetTo() != "n2" {
		t.Errorf("%v, %v", tr, err)
	}
}

// The same holds if the grant is committed between two attempts.
func TestFailoverOfAVacantGroupThatIsGrantedBetweenAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl, seen := pausedWithoutPrimary(t, "n2")
		cl.grantedLate(seen)
		cl.mu.Lock()
		grant := cl.onNominate
		cl.onNominate = func(node string, req *peerpb.NominateRequest) error {
			// Fake time passes only in the retry pause.
			time.AfterFunc(time.Millisecond, func() { _ = grant(node, req) })
			return errors.New("not now")
		}
		cl.mu.Unlock()
		if tr, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g"}); err != nil || tr.GetTo() != "n2" {
			t.Errorf("%v, %v", tr, err)
		}
	})
}

// It is not what he wants if he has named another node: he is told, soon.
func TestFailoverOfAVacantGroupThatIsGrantedToAnother(t *testing.T) {
	cl, seen := pausedWithoutPrimary(t, "n2", "n3")
	cl.grantedLate(seen)
	tr, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g", To: "n3"})
	if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "was granted to n2") {
		t.Errorf("%v, %v", tr, err)
	}
	cl.serves("n2")
}

// A switchover that was ended by force may have put its handover on the way before. It is found in
// the log when the old epoch is revoked: what was wanted is done.
func TestForcedFailoverAfterALateHandover(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	cl.lead(1)
	before := cl.serves("n1")
	ended := cl.drains("n2")
	cl.log.Fault(func(_ string, cmd *pb.Command) error {
		if cmd.GetRevoke() != nil {
			cl.late("n2", before, &pb.Command{Op: &pb.Command_Handover{Handover: &pb.Handover{
				Group: "g", From: "n1", IfEpoch: before.GetEpoch(), To: "n2", TtlMs: 2000, Nomination: lateNomination,
				Kind: pb.TransitionKind_TRANSITION_KIND_SWITCHOVER,
			}}})
		}
		return nil
	})
	tr, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g", Force: true})
	if err != nil || tr.GetTo() != "n2" || tr.GetKind() != pb.TransitionKind_TRANSITION_KIND_SWITCHOVER {
		t.Errorf("%v, %v", tr, err)
	}
	<-ended
}
