// SPDX-License-Identifier: Apache-2.0

package rollout_test

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/primary/rollout"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	oldDigest = "sha256:0000000000000000000000000000000000000000000000000000000000000001"
	newDigest = "sha256:0000000000000000000000000000000000000000000000000000000000000002"

	running     = pb.RolloutPhase_ROLLOUT_PHASE_RUNNING
	done        = pb.RolloutPhase_ROLLOUT_PHASE_DONE
	rolledBack  = pb.RolloutPhase_ROLLOUT_PHASE_ROLLED_BACK
	failed      = pb.RolloutPhase_ROLLOUT_PHASE_FAILED
	rolling     = pb.RolloutStrategy_ROLLOUT_STRATEGY_ROLLING
	blueGreen   = pb.RolloutStrategy_ROLLOUT_STRATEGY_BLUE_GREEN
	stateReady  = pb.InstanceState_INSTANCE_STATE_READY
	stateLoad   = pb.InstanceState_INSTANCE_STATE_LOADING
	stateDown   = pb.InstanceState_INSTANCE_STATE_DOWN
	stateSilent = pb.InstanceState_INSTANCE_STATE_UNSPECIFIED
	stateFailed = pb.InstanceState_INSTANCE_STATE_FAILED
)

// tb is what testing.T and rapid.T share.
type tb interface {
	Helper()
	Fatalf(string, ...any)
}

// server is one instance of the world.
type server struct {
	state  pb.InstanceState
	digest string
	// loading is what it gets now, empty: nothing.
	loading string
	// broken digests cannot be loaded.
	broken map[string]bool
	// host: it is down because its host was started anew.
	host bool
}

// world is a group whose state is kept by the real state machine, whose instances load
// what they should have as their nodes would let them, and whose time is a number.
type world struct {
	t       tb
	m       *fsm.Machine
	index   uint64
	now     time.Duration
	stored  map[uint64]time.Duration
	servers map[string]*server
	nodes   []string
	traffic rollout.Traffic
	// served is when somebody served last.
	served time.Duration
	// last is the node that the newest step was about.
	last string
	// anew: each has one model for life, and is down while it is started anew with another.
	anew bool
	// steps are the decisions that were carried out, as text.
	steps []string
}

func newWorld(t tb, path string, n int) *world {
	t.Helper()
	m, err := fsm.Open(fsm.Options{Path: path, FlushInterval: time.Hour})
	if err != nil {
		t.Fatalf("%v", err)
	}
	w := &world{t: t, m: m, stored: map[uint64]time.Duration{}, servers: map[string]*server{}}
	for i := range n {
		id := fmt.Sprintf("n%d", i+1)
		w.nodes = append(w.nodes, id)
		w.servers[id] = &server{state: stateReady, digest: oldDigest, broken: map[string]bool{}}
		w.must(&pb.Command{Op: &pb.Command_ReportInstance{ReportInstance: &pb.ReportInstance{Instance: &pb.Instance{
			Group: "g", NodeId: id, State: stateReady, Model: ref(oldDigest),
		}}}})
	}
	for _, d := range []string{oldDigest, newDigest} {
		w.must(&pb.Command{
			Op: &pb.Command_RegisterModel{RegisterModel: &pb.RegisterModel{Model: &pb.ModelVersion{Ref: ref(d)}}},
		})
	}
	w.grant("n1")
	return w
}

// ref is version "1" or "2" of the model.
func ref(digest string) *pb.ModelRef {
	return &pb.ModelRef{Name: "llama", Version: digest[len(digest)-1:], Digest: digest}
}

func (w *world) apply(cmd *pb.Command) *pb.Result {
	w.t.Helper()
	w.index++
	w.stored[w.index] = w.now
	data, err := proto.Marshal(&pb.Entry{Commands: []*pb.Command{cmd}})
	if err != nil {
		w.t.Fatalf("%v", err)
	}
	out, _ := w.m.Apply(&raft.Log{Index: w.index, Term: 1, Type: raft.LogCommand, Data: data}).([]*pb.Result)
	if len(out) != 1 {
		w.t.Fatalf("no result of %v", cmd)
	}
	return out[0]
}

func (w *world) must(cmd *pb.Command) {
	w.t.Helper()
	if res := w.apply(cmd); res.GetCode() != pb.ResultCode_RESULT_CODE_OK {
		w.t.Fatalf("%v: %v", cmd, res)
	}
}

func (w *world) group() *pb.Group {
	g, _ := w.m.Group("g")
	return g
}

func (w *world) rollout() *pb.Rollout {
	r, _ := w.m.Rollout("g")
	return r
}

// grant makes a node's instance the primary.
func (w *world) grant(to string) {
	w.t.Helper()
	g := w.group()
	w.must(&pb.Command{Op: &pb.Command_Grant{Grant: &pb.Grant{
		Group:       "g",
		Holder:      to,
		TtlMs:       1000,
		IfEpoch:     g.GetEpoch(),
		IfLastRenew: g.GetLastRenew(),
		Kind:        pb.TransitionKind_TRANSITION_KIND_FORCED,
	}}})
	w.must(&pb.Command{
		Op: &pb.Command_Serving{Serving: &pb.Serving{Group: "g", Holder: to, Epoch: w.group().GetEpoch()}},
	})
}

// vacate lets the primary give up the group.
func (w *world) vacate() {
	w.t.Helper()
	g := w.group()
	w.must(&pb.Command{
		Op: &pb.Command_Release{
			Release: &pb.Release{Group: "g", Holder: g.GetHolder(), Epoch: g.GetEpoch(), Reason: "it is down"},
		},
	})
}

func (w *world) start(plan *pb.RolloutPlan) {
	w.t.Helper()
	w.must(&pb.Command{
		Op: &pb.Command_StartRollout{StartRollout: &pb.StartRollout{Group: "g", Target: ref(newDigest), Plan: plan}},
	})
}

func (w *world) steer(o pb.RolloutOrder) *pb.Result {
	w.t.Helper()
	return w.apply(&pb.Command{Op: &pb.Command_SteerRollout{SteerRollout: &pb.SteerRollout{Group: "g", Order: o}}})
}

func (w *world) view() rollout.View {
	r, g := w.rollout(), w.group()
	v := rollout.View{
		Rollout: r,
		Group:   g,
		Traffic: w.traffic,
		Last:    w.last,
		InPhase: w.now - w.stored[r.GetPhaseIndex()],
		InStep:  w.now - w.stored[r.GetStepIndex()],
		InEpoch: w.now - w.stored[g.GetEpoch()],
	}
	for _, id := range w.nodes {
		s := w.servers[id]
		v.Instances = append(v.Instances, election.Candidate{NodeID: id, State: s.state, ModelDigest: s.digest})
		if s.state == stateDown && !s.host {
			v.Died = append(v.Died, id)
		}
	}
	if rollout.Serves(v) {
		w.served = w.now
	}
	v.Unserved = w.now - w.served
	return v
}

// nodesAct lets each node do what holder does: an instance that is no primary begins to
// load what it should have.
func (w *world) nodesAct() {
	r, g := w.rollout(), w.group()
	for id, s := range w.servers {
		want := rollout.Wanted(g, r, id, s.digest).GetDigest()
		order := rollout.Instance(r, id)
		stuck := rollout.Active(r) && order.GetState() == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_FAILED
		if s.state == stateReady && s.digest != want && want != "" && id != g.GetHolder() && !stuck {
			s.state, s.loading = stateLoad, want
			if w.anew {
				s.state = stateDown
			}
		}
	}
}

// loaded ends the load of an instance.
func (w *world) loaded(id string) {
	w.t.Helper()
	s := w.servers[id]
	got := s.loading
	if got == "" {
		return
	}
	s.state, s.loading = stateReady, ""
	if !s.broken[got] {
		s.digest = got
		return
	}
	w.apply(&pb.Command{Op: &pb.Command_RefuseModel{RefuseModel: &pb.RefuseModel{
		Group: "g", Number: w.rollout().GetNumber(), NodeId: id, Digest: got, Reason: "the canary failed",
	}}}) // it may come too late
}

// step carries out what Next says, and checks what must hold. It reports false if there is
// nothing to do but wait.
func (w *world) step() (rollout.Decision, bool) {
	w.t.Helper()
	w.nodesAct()
	v := w.view()
	d := rollout.Next(v)
	if d.Step == rollout.Wait {
		return d, false
	}
	w.check(v, d)
	w.last = d.Node
	w.steps = append(w.steps, fmt.Sprintf("%v %s", d.Step, d.Node)[len("ROLLOUT_STEP_"):])
	w.must(&pb.Command{Op: &pb.Command_AdvanceRollout{AdvanceRollout: &pb.AdvanceRollout{
		Group: "g", IfRevision: v.Rollout.GetRevision(), Step: d.Step, NodeId: d.Node, Reason: d.Reason,
	}}})
	if d.Step == rollout.Switch {
		w.grant(d.Node)
	}
	w.nodesAct()
	return d, true
}

// check is what must hold for every step, whatever has happened.
func (w *world) check(v rollout.View, d rollout.Decision) {
	w.t.Helper()
	r, g := v.Rollout, v.Group
	primary := w.servers[g.GetHolder()]
	switch d.Step {
	case rollout.Take:
		served, ready := rollout.Serves(v), w.servers[d.Node].state == stateReady
		switch back := r.GetPhase() != running; {
		case g.GetHolder() == d.Node, !served && (!back || ready && v.Unserved < 15*time.Second):
			w.t.Fatalf("%s is taken while %q has the group, and nobody has served for %v",
				d.Node, g.GetHolder(), v.Unserved)
		case !served, !back && r.GetPlan().GetStrategy() == blueGreen:
			return
		case back && !ready && primary.digest != rollout.Goal(r).GetDigest(): // it is needed, and not there anyway
			return
		}
		limit := max(1, int(r.GetPlan().GetMaxUnavailable()))
		out, hands := 0, 0
		for _, id := range w.nodes {
			s, o := w.servers[id], rollout.Instance(r, id)
			if id == d.Node || s.state != stateReady {
				out++
			}
			// Who has become the primary before it was done loads nothing. Who is not ready is
			// waited for on the way back, but not for ever.
			waited := s.state != stateFailed &&
				s.state != stateSilent &&
				(r.GetPhase() == running || v.InStep < time.Duration(r.GetPlan().GetStepMs())*time.Millisecond &&
					(s.state != stateDown || v.InPhase < time.Duration(r.GetPlan().GetWholeMs())*time.Millisecond/2))
			if id != g.GetHolder() &&
				o.GetState() == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING &&
				o.GetDesired().GetDigest() == rollout.Goal(r).GetDigest() &&
				waited {
				hands++
			}
		}
		if hands >= limit || r.GetPhase() == running && w.servers[d.Node].state == stateReady && out > limit {
			w.t.Fatalf("%s is taken: %d in hand, %d out, %d are allowed: %v", d.Node, hands, out, limit, r)
		}
	case rollout.Switch:
		if to := w.servers[d.Node]; to.state != stateReady || to.digest != rollout.Goal(r).GetDigest() {
			w.t.Fatalf("a switchover to %s, which is %v with %s", d.Node, to.state, to.digest)
		}
	case rollout.End:
		for id, s := range w.servers {
			if s.state == stateReady && s.digest != rollout.Goal(r).GetDigest() {
				w.t.Fatalf("it ends, and %s has %s", id, s.digest)
			}
		}
	}
}
