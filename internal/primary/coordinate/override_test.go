// SPDX-License-Identifier: Apache-2.0

package coordinate_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// drains begins a switchover from n1, which has a request that does not end, and returns when n1
// drains. The answer of the switchover comes through the channel.
func (cl *cluster) drains(to string) <-chan error {
	cl.tb.Helper()
	cl.log.Change("g", func(g *pb.Group) { g.Policy = &pb.GroupPolicy{DrainMs: uint32(time.Hour.Milliseconds())} })
	cl.serves("n1")
	cl.nodes["n1"].stream.begin()
	ended := make(chan error, 1)
	c := cl.c
	go func() {
		_, err := c.Switchover(context.Background(), &pb.SwitchoverRequest{Group: "g", To: to, Reason: "kernel"})
		ended <- err
	}()
	wait.Until(cl.tb, patience, func() error {
		d := cl.nodes["n1"].h.Draining()
		if d.GetTo() != to || d.GetRequests() != 1 || d.GetReason() != "operator: kernel" {
			return errors.New("it drains: " + d.String())
		}
		return nil
	})
	return ended
}

func TestSwitchoverCancelled(t *testing.T) {
	for _, changes := range []bool{false, true} {
		cl := newCluster(t, "n1", "n2")
		cl.lead(1)
		before := cl.serves("n1")
		ended := cl.drains("n2")
		if changes { // the next leader has not begun it
			cl.stop()
			cl.lead(2)
		}
		if err := cl.c.CancelSwitchover(t.Context(), "g"); err != nil {
			t.Fatal(err)
		}
		if err := <-ended; err == nil || !changes && !strings.Contains(err.Error(), "an operator canceled") {
			t.Errorf("the switchover ended with %v", err)
		}
		if g := cl.serves("n1"); g.GetEpoch() != before.GetEpoch() {
			t.Errorf("epoch %d after %d", g.GetEpoch(), before.GetEpoch())
		}
		if epoch, ok := cl.nodes["n1"].h.Primary(); !ok || epoch != before.GetEpoch() {
			t.Errorf("n1 is primary: %v, under epoch %d", ok, epoch)
		}
		if err := cl.c.CancelSwitchover(t.Context(), "g"); !errors.Is(err, hastate.ErrPrecondition) {
			t.Errorf("cancelled once more: %v", err)
		}
		done := cl.nodes["n1"].h.Cancelled()
		if len(done) != 1 ||
			done[0].GetFrom() != "n1" ||
			done[0].GetTo() != "n2" ||
			done[0].GetEpoch() != before.GetEpoch() ||
			done[0].GetReason() != "operator: kernel" {
			t.Errorf("remembered is %v", done)
		}
		// It can be moved as if nothing had been.
		cl.nodes["n1"].stream.end = newStream().end
		if _, err := cl.c.Switchover(t.Context(), &pb.SwitchoverRequest{Group: "g"}); err != nil {
			t.Error(err)
		}
	}
}

// A target that has to load its model first can take long: nothing has been changed by then.
func TestSwitchoverCancelledWhileItWarms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t, "n1", "n2")
		cl.lead(1)
		cl.serves("n1")
		warms, goOn := make(chan struct{}), make(chan struct{})
		cl.mu.Lock()
		first := sync.OnceFunc(func() {
			close(warms)
			<-goOn
		})
		cl.onNominate = func(string, *peerpb.NominateRequest) error {
			first()
			return nil
		}
		cl.mu.Unlock()
		ended := make(chan error, 1)
		go func() {
			_, err := cl.c.Switchover(context.Background(), &pb.SwitchoverRequest{Group: "g"})
			ended <- err
		}()
		<-warms
		time.AfterFunc(10*time.Millisecond, func() { close(goOn) })
		if err := cl.c.CancelSwitchover(t.Context(), "g"); err != nil {
			t.Fatal(err)
		}
		_, again := cl.c.Switchover(t.Context(), &pb.SwitchoverRequest{Group: "g"}) // at once: the other one is over
		err := <-ended
		if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "nothing was changed") {
			t.Errorf("the switchover ended with %v", err)
		}
		if again != nil {
			t.Errorf("the next switchover: %v", again)
		}
		cl.serves("n2")
	})
}

// When a switchover is cancelled the next order may begin at once.
func TestSwitchoverCancelledIsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t, "n1", "n2")
		cl.lead(1)
		cl.mu.Lock()
		cl.onFence = func(ctx context.Context, node string, req *peerpb.FenceRequest) (*peerpb.FenceResponse, error) {
			r := cl.nodes[node].h.Fence(ctx, req)
			if !r.GetFenced() {
				wait.Elapse(20 * time.Millisecond) // the answer takes a while to arrive
			}
			return r, nil
		}
		cl.mu.Unlock()
		ended := cl.drains("n2")
		if err := cl.c.CancelSwitchover(t.Context(), "g"); err != nil {
			t.Fatal(err)
		}
		close(cl.nodes["n1"].stream.ended())
		if _, err := cl.c.Switchover(t.Context(), &pb.SwitchoverRequest{Group: "g"}); err != nil {
			t.Errorf("the next switchover: %v", err)
		}
		<-ended
	})
}

func TestForcedFailoverEndsASwitchover(t *testing.T) {
	cl := newCluster(t, "n1", "n2", "n3")
	cl.lead(1)
	cl.serves("n1")
	ended := cl.drains("n3")
	_, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g"})
	if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "--cancel") {
		t.Fatalf("without force: %v", err)
	}
	cl.isolate("n2", true)
	_, err = cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g", To: "n2", Force: true})
	if !errors.Is(err, hastate.ErrPrecondition) {
		t.Fatalf("to one that does not answer: %v", err)
	}
	if cl.nodes["n1"].h.Draining() == nil {
		t.Fatal("it drains no more, for nothing")
	}
	cl.isolate("n2", false)
	tr, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g", Force: true})
	if err != nil || tr.GetTo() != "n3" || tr.GetKind() != pb.TransitionKind_TRANSITION_KIND_FORCED {
		t.Fatalf("%v, %v: the target of the switchover was ready", tr, err)
	}
	if want := "operator: failover; aborted a switchover to n3 (operator: kernel)"; tr.GetReason() != want {
		t.Errorf("in the history: %q", tr.GetReason())
	}
	if err := <-ended; !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "forced failover") {
		t.Errorf("the switchover ended with %v", err)
	}
	cl.serves("n3")
}

// The server of a primary may end while it drains. The group has its next primary then, and its
// history says why.
func TestSwitchoverServerEnds(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	cl.lead(1)
	cl.serves("n1")
	ended := cl.drains("n2")
	cl.server("n1").Die()
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	cl.serves("n2")
	tr := cl.newest()
	if !strings.HasPrefix(tr.GetReason(),
		"operator: kernel; n1 did not finish its requests: the instance's process is gone") {
		t.Errorf("reason %q", tr.GetReason())
	}
}

// The leader may change while a primary drains. Who leads next did not begin the switchover, and it
// still is one.
func TestSwitchoverOverLeaders(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	cl.lead(1)
	cl.serves("n1")
	ended := cl.drains("n2")
	cl.stop()
	if err := <-ended; !errors.Is(err, hastate.ErrOutcomeUnknown) {
		t.Errorf("the switchover ended with %v", err)
	}
	cl.lead(2)
	close(cl.nodes["n1"].stream.ended())
	cl.serves("n2")
	if tr := cl.newest(); tr.GetKind() != pb.TransitionKind_TRANSITION_KIND_SWITCHOVER {
		t.Errorf("in the history it is %v", tr)
	}
}

// An operator's failover is not undone by the next leader, if the one that was asked is lost before
// it could grant the group.
func TestFailoverOverLeaders(t *testing.T) {
	for _, paused := range []bool{false, true} {
		t.Run(fmt.Sprintf("paused %t", paused), func(t *testing.T) {
			cl := newCluster(t, "n1", "n2")
			cl.lead(1)
			g := cl.serves("n1")
			cl.log.Change("g", func(g *pb.Group) { g.Paused = paused })
			cl.stop()
			cl.log.Commit(&pb.Command{
				Op: &pb.Command_Revoke{
					Revoke: &pb.Revoke{Group: "g", IfEpoch: g.GetEpoch(), Reason: "operator: failover"},
				},
			})
			wait.Until(t, patience, func() error {
				if g, _ := cl.log.Group("g"); g.GetPhase() != vacant {
					return errors.New("n1 has it still")
				}
				return nil
			})
			cl.lead(2)
			if g := cl.serves(""); g.GetHolder() != "n2" {
				t.Errorf("%s has it again", g.GetHolder())
			}
		})
	}
}

// drainEndsLate lets the request of n1 end as soon as the coordinator looks who could take over,
// and has it wait until the group has moved: the switchover is faster than who wants to end it.
func (cl *cluster) drainEndsLate(before *pb.Group) {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	endDrain := sync.OnceFunc(func() { close(cl.nodes["n1"].stream.ended()) })
	cl.onCanvass = func() {
		endDrain()
		wait.Until(cl.tb, patience, func() error {
			if g, _ := cl.log.Group("g"); g.GetEpoch() == before.GetEpoch() {
				return errors.New("n1 has it still")
			}
			return nil
		})
	}
}

// The drain may end just when an operator has lost patience: the group has moved then, and must not
// be moved on, or back. If it is not where he wants it, it is moved all the same.
func TestForcedFailoverAfterTheDrain(t *testing.T) {
	for _, tc := range []struct {
		name string
		req  *pb.FailoverRequest
		// unwilling is asked to take over by the switchover and refuses: n1 gets it back.
		unwilling bool
		to        string
		kind      pb.TransitionKind
	}{
		{"anywhere", &pb.FailoverRequest{}, false, "n2", pb.TransitionKind_TRANSITION_KIND_SWITCHOVER},
		{"to the target", &pb.FailoverRequest{To: "n2"}, false, "n2", pb.TransitionKind_TRANSITION_KIND_SWITCHOVER},
		{"to another", &pb.FailoverRequest{To: "n3"}, false, "n3", pb.TransitionKind_TRANSITION_KIND_FORCED},
		{"back at the old one", &pb.FailoverRequest{To: "n2"}, true, "n2", pb.TransitionKind_TRANSITION_KIND_FORCED},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cl := newCluster(t, "n1", "n2", "n3")
				cl.lead(1)
				before := cl.serves("n1")
				ended := cl.drains("n2")
				if tc.unwilling {
					cl.mu.Lock()
					cl.onNominate = func(node string, _ *peerpb.NominateRequest) error {
						if g, _ := cl.log.Group("g"); node == "n2" && g.GetEpoch() == before.GetEpoch() {
							return errors.New("not now")
						}
						return nil
					}
					cl.mu.Unlock()
					wait.Elapse(slow().Renew) // what it has consented to before is too old then
				}
				cl.drainEndsLate(before)
				tc.req.Group, tc.req.Force = "g", true
				tr, err := cl.c.Failover(t.Context(), tc.req)
				if err != nil || tr.GetTo() != tc.to || tr.GetKind() != tc.kind {
					t.Errorf("%v, %v", tr, err)
				}
				<-ended
				cl.serves(tc.to)
			})
		})
	}
}

// Who has seen one primary and takes its group away may be late: the next one is not who was to go.
func TestFailoverOfAnEpochThatIsOver(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	cl.lead(1)
	seen := cl.serves("n1").GetEpoch()
	promotes, goOn := make(chan struct{}), make(chan struct{})
	begun := sync.OnceFunc(func() { close(promotes) })
	cl.server("n2").On(func(context.Context) error {
		begun()
		<-goOn
		return nil
	}, nil, nil)
	ended := cl.drains("n2")
	close(cl.nodes["n1"].stream.ended())
	<-promotes
	refused := func(force bool, text string) {
		t.Helper()
		_, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g", Force: force, IfEpoch: &seen})
		if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), text) {
			t.Errorf("force %v: %v, want %q", force, err, text)
		}
	}
	refused(true, "is already past epoch")
	close(goOn)
	if err := <-ended; err != nil {
		t.Errorf("the switchover ended with %v", err)
	}
	now := cl.serves("n2").GetEpoch()
	refused(true, "n2 is primary under epoch")
	refused(false, "n2 is primary under epoch")
	if g := cl.serves("n2"); g.GetEpoch() != now || g.GetRevoked() {
		t.Errorf("the group is %v", g)
	}
	// Who says nothing of an epoch means whoever is primary, and who has seen this one means it.
	cl.server("n2").On(nil, nil, nil)
	tr, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g", IfEpoch: &now})
	if err != nil || tr.GetFrom() != "n2" {
		t.Fatalf("%v, %v", tr, err)
	}
	if tr, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g"}); err != nil || tr.GetFrom() != "n1" {
		t.Fatalf("%v, %v", tr, err)
	}
}

func TestSwitchoverCancelledWhenThereIsNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t, "n1", "n2")
		cl.lead(1)
		cl.serves("n1")
		if err := cl.c.CancelSwitchover(t.Context(), "nosuch"); !errors.Is(err, hastate.ErrNotFound) {
			t.Errorf("of no group: %v", err)
		}
		cl.isolate("n1", true)
		err := cl.c.CancelSwitchover(t.Context(), "g")
		if err == nil || errors.Is(err, hastate.ErrPrecondition) ||
			!strings.Contains(err.Error(), "n1 did not confirm") {
			t.Errorf("of a primary that cannot be asked: %v", err)
		}
		cl.isolate("n1", false)
		cl.log.Change("g", func(g *pb.Group) { g.Phase, g.Holder, g.LastHolder, g.Paused = vacant, "", "n9", true })
		err = cl.c.CancelSwitchover(t.Context(), "g")
		if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "there is no primary now") {
			t.Errorf("of a group without a primary: %v", err)
		}
	})
}

// A rollout would begin the same switchover again, unless it is paused.
func TestSwitchoverOfARolloutCancelled(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	cl.lead(1)
	cl.serves("n1")
	ended := cl.drains("n2")
	r := &pb.Rollout{Group: "g", Phase: pb.RolloutPhase_ROLLOUT_PHASE_RUNNING}
	cl.log.SetRollout(r)
	err := cl.c.CancelSwitchover(t.Context(), "g")
	if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "hactl rollout pause g") {
		t.Errorf("while the rollout goes on: %v", err)
	}
	if cl.nodes["n1"].h.Draining() == nil {
		t.Fatal("it drains no more")
	}
	cl.log.SetRollout(&pb.Rollout{Group: "g", Phase: r.GetPhase(), Paused: true})
	if err := cl.c.CancelSwitchover(t.Context(), "g"); err != nil {
		t.Fatalf("while the rollout is paused: %v", err)
	}
	<-ended
	cl.serves("n1")
}

// A standby that looks ready may not be able to take over, such as a model server that cannot be
// told to end its work. The primary is not taken away then, and a switchover goes on.
func TestFailoverToNobodyWilling(t *testing.T) {
	cl := newCluster(t, "n1", "n2", "n3")
	cl.lead(1)
	before := cl.serves("n1")
	ended := cl.drains("n2")
	cl.mu.Lock()
	cl.onNominate = func(string, *peerpb.NominateRequest) error { return errors.New("it cannot") }
	cl.mu.Unlock()
	_, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g", Force: true})
	if !errors.Is(err, hastate.ErrPrecondition) ||
		!strings.Contains(err.Error(), "nothing was changed") ||
		!strings.Contains(err.Error(), "it cannot") {
		t.Errorf("%v", err)
	}
	if cl.nodes["n1"].h.Draining() == nil {
		t.Error("it drains no more, for nothing")
	}
	if err := cl.c.CancelSwitchover(t.Context(), "g"); err != nil {
		t.Fatal(err)
	}
	<-ended
	if _, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g"}); !errors.Is(err, hastate.ErrPrecondition) {
		t.Errorf("without force: %v", err)
	}
	if g := cl.serves("n1"); g.GetEpoch() != before.GetEpoch() || g.GetRevoked() {
		t.Errorf("the group is %v", g)
	}
}

// Force ends a switchover, and no other failover.
func TestForcedFailoverDuringAFailover(t *testing.T) {
	cl := newCluster(t, "n1", "n2", "n3")
	cl.lead(1)
	cl.serves("n1")
	promotes, goOn := make(chan struct{}), make(chan struct{})
	begun := sync.OnceFunc(func() { close(promotes) })
	cl.server("n2").On(func(context.Context) error {
		begun()
		<-goOn
		return nil
	}, nil, nil)
	ended := make(chan error, 1)
	c := cl.c
	go func() {
		_, err := c.Failover(context.Background(), &pb.FailoverRequest{Group: "g", To: "n2"})
		ended <- err
	}()
	<-promotes
	_, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g", Force: true})
	close(goOn)
	if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "a failover of group") {
		t.Errorf("the second failover: %v", err)
	}
	if err := <-ended; err != nil {
		t.Errorf("the first failover: %v", err)
	}
	cl.serves("n2")
}
