// SPDX-License-Identifier: Apache-2.0

package api

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/status/revision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func versionOf(digit string) *pb.ModelRef {
	return &pb.ModelRef{Name: "m", Version: digit, Digest: "sha256:" + strings.Repeat(digit, 64)}
}

// twoInstances has a group that serves version 1 at n1 and n2, and knows version 2.
func twoInstances(t *testing.T, change ...func(*Config)) *rig {
	t.Helper()
	r := newRig(t, "n1", change...)
	r.lock(func() {
		r.groups["default"] = &pb.Group{
			Name:         "default",
			Phase:        pb.GroupPhase_GROUP_PHASE_SERVING,
			Holder:       "n1",
			Epoch:        5,
			DesiredModel: versionOf("1"),
		}
		r.models = []*pb.ModelVersion{{Ref: versionOf("1")}, {Ref: versionOf("2")}}
		for _, id := range []string{"n1", "n2"} {
			r.instances = append(r.instances, &pb.Instance{Group: "default", NodeId: id, Model: versionOf("1")})
		}
	})
	return r
}

// The members' versions do not matter to a rollout.
func TestStartRollout_MixedVersions(t *testing.T) {
	r := twoInstances(t)
	r.lock(func() {
		r.members = []*pb.Member{{NodeId: "n1", Version: "v1"}, {NodeId: "n2", Version: "v0"}}
		apply := r.apply
		r.apply = func(cmd *pb.Command) (*pb.Result, error) {
			r.rollout = &pb.Rollout{Group: "default"}
			return apply(cmd)
		}
	})
	_, err := pb.NewModelServiceClient(r.conn).StartRollout(t.Context(), &pb.StartRolloutRequest{
		Target: versionOf("2"),
	})
	if err != nil {
		t.Error(err)
	}
}

// A limit of errors is refused where it could not be kept.
func TestStartRollout_MaxErrors(t *testing.T) {
	for name, c := range map[string]struct {
		gates string
		bake  uint64
		want  codes.Code
		says  string
	}{
		"no time to count": {gates: "n1 n2", want: codes.InvalidArgument, says: "--bake"},
		"a node without a gate": {
			gates: "n1",
			bake:  1000,
			want:  codes.FailedPrecondition,
			says:  "no gate at n2: start hanode there with --gate-listen",
		},
		"all is there": {gates: "n1 n2", bake: 1000},
	} {
		r := twoInstances(t, func(cfg *Config) {
			cfg.HasGate = func(id string) bool { return strings.Contains(c.gates, id) }
		})
		r.lock(func() { r.rollout = &pb.Rollout{Group: "default"} })
		_, err := pb.NewModelServiceClient(r.conn).StartRollout(t.Context(), &pb.StartRolloutRequest{
			Target: versionOf("2"), Plan: &pb.RolloutPlan{MaxErrorPermille: 10, BakeMs: c.bake},
		})
		if status.Code(err) != c.want || err != nil && !strings.Contains(err.Error(), c.says) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A rollout that is done is not taken back over sessions that are pinned to what it brought; one
// that is under way is.
func TestRollBack_PinnedSessions(t *testing.T) {
	for _, c := range []struct {
		phase   pb.RolloutPhase
		order   pb.RolloutOrder
		allowed bool
		want    codes.Code
	}{
		{pb.RolloutPhase_ROLLOUT_PHASE_DONE, pb.RolloutOrder_ROLLOUT_ORDER_ROLL_BACK, false, codes.FailedPrecondition},
		{pb.RolloutPhase_ROLLOUT_PHASE_DONE, pb.RolloutOrder_ROLLOUT_ORDER_ROLL_BACK, true, codes.OK},
		{pb.RolloutPhase_ROLLOUT_PHASE_RUNNING, pb.RolloutOrder_ROLLOUT_ORDER_ROLL_BACK, false, codes.OK},
		{pb.RolloutPhase_ROLLOUT_PHASE_RUNNING, pb.RolloutOrder_ROLLOUT_ORDER_ABORT, false, codes.OK},
	} {
		r := twoInstances(t)
		r.lock(func() {
			r.rollout = &pb.Rollout{Group: "default", Phase: c.phase, Target: versionOf("2"), Previous: versionOf("1")}
			r.sessions["default/a"] = &pb.Session{Group: "default", Id: "a", ModelDigest: versionOf("2").GetDigest()}
			r.sessions["default/b"] = &pb.Session{Group: "default", Id: "b", ModelDigest: versionOf("1").GetDigest()}
		})
		_, err := pb.NewModelServiceClient(r.conn).SteerRollout(t.Context(), &pb.SteerRolloutRequest{
			Order:            c.order,
			AllowSessionMove: c.allowed,
		})
		if status.Code(err) != c.want || err != nil && !strings.Contains(err.Error(), "1 sessions") {
			t.Errorf("%v of one that is %v, sessions may move %v: %v", c.order, c.phase, c.allowed, err)
		}
	}
}

// Why a rollout is paused is for the record: reason is not, since older programs keep nothing of
// that.
func TestPauseRollout_Why(t *testing.T) {
	r := twoInstances(t)
	r.lock(func() { r.rollout = &pb.Rollout{Group: "default", Phase: pb.RolloutPhase_ROLLOUT_PHASE_RUNNING} })
	order := &pb.SteerRolloutRequest{Order: pb.RolloutOrder_ROLLOUT_ORDER_PAUSE, Reason: "wait"}
	if _, err := pb.NewModelServiceClient(r.conn).SteerRollout(t.Context(), order); err != nil {
		t.Fatal(err)
	}
	if c := r.commands[len(r.commands)-1].GetSteerRollout(); c.GetPauseReason() != "wait" || c.GetReason() != "" {
		t.Errorf("proposed %v", c)
	}
}

// Who restores a backup in the middle of a rollout is told that it has ended.
func TestRestore_SaysWhichRolloutsItEnds(t *testing.T) {
	for phase, want := range map[pb.RolloutPhase]string{
		pb.RolloutPhase_ROLLOUT_PHASE_RUNNING: "default",
		pb.RolloutPhase_ROLLOUT_PHASE_DONE:    "",
	} {
		r := twoInstances(t)
		r.lock(func() { r.rollout = &pb.Rollout{Group: "default", Phase: phase} })
		stream, err := pb.NewClusterServiceClient(r.conn).RestoreSnapshot(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if err := stream.Send(&pb.RestoreSnapshotRequest{Chunk: []byte("archive")}); err != nil {
			t.Fatal(err)
		}
		res, err := stream.CloseAndRecv()
		if got := strings.Join(res.GetEndedRollouts(), " "); err != nil || got != want {
			t.Errorf("%v: %q, %v", phase, got, err)
		}
	}
}

// Why an instance did not get a model is of no interest when it is on its way to the next, or has
// it.
func TestGetRollout_NoStaleReason(t *testing.T) {
	const (
		back, over      = pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK, pb.RolloutPhase_ROLLOUT_PHASE_ROLLED_BACK
		failed, loading = pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_FAILED, pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING
		why             = "out of memory"
	)
	for _, c := range []struct {
		phase   pb.RolloutPhase
		desired string
		state   pb.RolloutInstanceState
		reason  string
		step    pb.RolloutInstanceState
	}{
		{back, "2", failed, why, failed},
		{back, "1", loading, "", loading},
		{over, "2", failed, "", 0},
		{over, "1", failed, why, failed},
	} {
		r := twoInstances(t)
		r.lock(func() {
			r.rollout = &pb.Rollout{
				Group:    "default",
				Phase:    c.phase,
				Target:   versionOf("2"),
				Previous: versionOf("1"),
				Instances: []*pb.RolloutInstance{
					{NodeId: "n2", Desired: versionOf(c.desired), State: c.state, Reason: why},
				},
			}
		})
		res, err := pb.NewModelServiceClient(r.conn).GetRollout(t.Context(), &pb.GetRolloutRequest{})
		if err != nil ||
			len(res.GetInstances()) != 2 ||
			res.GetInstances()[1].GetReason() != c.reason ||
			res.GetInstances()[1].GetStep() != c.step {
			t.Errorf("%+v: %v, %v", c, res.GetInstances(), err)
		}
	}
}

// hactl apply registers the version of the fleet file by itself, when a rollout needs that.
func TestGetRollout_NoAdviceToRegisterTheFleetsVersion(t *testing.T) {
	const advice = "the model server was started with m:1, which is not registered: run hactl model register"
	for inFile, want := range map[string]string{"m:1": "", "m:2": advice} {
		r := twoInstances(t)
		r.lock(func() { r.instances[0].Reason = advice })
		applied := revision.Revision{Number: 1, Versions: map[string]string{"default": inFile}}
		r.putSession(&pb.Session{Group: auth.FleetGroup, Id: revision.Session, Value: applied.Encode()})

		res, err := pb.NewModelServiceClient(r.conn).GetRollout(t.Context(), &pb.GetRolloutRequest{})
		if err != nil || res.GetInstances()[0].GetReason() != want {
			t.Errorf("with %s in the file: %v, %v", inFile, res.GetInstances(), err)
		}
	}
}

// The leader says how long a step has still to hold, whoever is asked: it counts the time.
func TestGetRollout_BakeLeft(t *testing.T) {
	leader, asked := twoInstances(t), newRig(t, "n2")
	asked.follow(leader, "n1")
	leader.lock(func() {
		leader.instances[0].State = pb.InstanceState_INSTANCE_STATE_READY
		leader.rollout = &pb.Rollout{
			Group:    "default",
			Phase:    pb.RolloutPhase_ROLLOUT_PHASE_RUNNING,
			Target:   versionOf("2"),
			Previous: versionOf("1"),
			Plan:     &pb.RolloutPlan{BakeMs: 60_000},
			Instances: []*pb.RolloutInstance{
				{NodeId: "n2", Desired: versionOf("2"), State: pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_PASSED},
			},
		}
	})
	leader.clock.Advance(20 * time.Second)
	res, err := pb.NewModelServiceClient(asked.conn).GetRollout(t.Context(), &pb.GetRolloutRequest{})
	if err != nil || res.GetBakeLeftMs() != 40_000 {
		t.Errorf("%v, %v", res, err)
	}
}

// A rollout that stands still says for whom it waits.
func TestGetRollout_WaitsFor(t *testing.T) {
	r := twoInstances(t)
	r.lock(func() {
		r.members = []*pb.Member{{NodeId: "n1"}, {NodeId: "n2", Reachable: true}, {NodeId: "n3"}}
		r.instances = append(r.instances, &pb.Instance{Group: "default", NodeId: "n3", Model: versionOf("1")})
		for _, i := range r.instances {
			i.State = pb.InstanceState_INSTANCE_STATE_READY
		}
		r.rollout = &pb.Rollout{
			Group:    "default",
			Phase:    pb.RolloutPhase_ROLLOUT_PHASE_RUNNING,
			Target:   versionOf("2"),
			Previous: versionOf("1"),
			Plan:     &pb.RolloutPlan{MaxUnavailable: 1, StepMs: 60_000, WholeMs: 600_000},
		}
	})
	look := func() string {
		res, err := pb.NewModelServiceClient(r.conn).GetRollout(t.Context(), &pb.GetRolloutRequest{})
		if err != nil {
			t.Fatal(err)
		}
		return res.GetWaitsFor()
	}
	if got := look(); got != "n2 has to wait: n3 is down: its node does not answer" {
		t.Errorf("it waits for %q", got)
	}
	r.lock(func() { r.rollout.Paused = true })
	if got := look(); got != "" {
		t.Errorf("paused it waits for %q", got)
	}
	r.lock(func() {
		r.rollout.Phase, r.rollout.Paused = pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK, false
		r.instances = r.instances[:2]
		r.instances[0].Model = versionOf("2")
		r.history = []*pb.Transition{{To: "n2", Epoch: 4, Outcome: pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED}}
	})
	if got := look(); got != "n2 could not take over; retrying in 5s" {
		t.Errorf("on the way back it waits for %q", got)
	}
}

func TestStartRollout_StepLongerThanAll(t *testing.T) {
	for _, c := range []struct {
		step, whole uint64
		want        codes.Code
	}{
		{60_000, 30_000, codes.InvalidArgument},
		{60_000, 60_000, codes.OK},
		{60_000, 0, codes.OK},
		{7_200_001, 0, codes.InvalidArgument},
		{0, 30_000, codes.OK},
	} {
		r := twoInstances(t)
		r.lock(func() { r.rollout = &pb.Rollout{Group: "default"} })
		_, err := pb.NewModelServiceClient(r.conn).StartRollout(t.Context(), &pb.StartRolloutRequest{
			Target: versionOf("2"), Plan: &pb.RolloutPlan{StepMs: c.step, WholeMs: c.whole},
		})
		if status.Code(err) != c.want {
			t.Errorf("step %d, whole %d: %v, want %v", c.step, c.whole, err, c.want)
		}
	}
}

// Whoever aborts twice wants the way back, not its end: that would have all standbys load at once.
func TestAbortRollout_Twice(t *testing.T) {
	abort, rollBack := pb.RolloutOrder_ROLLOUT_ORDER_ABORT, pb.RolloutOrder_ROLLOUT_ORDER_ROLL_BACK
	running, back := pb.RolloutPhase_ROLLOUT_PHASE_RUNNING, pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK
	r := twoInstances(t)
	r.lock(func() { r.rollout = &pb.Rollout{Group: "default", Phase: running} })
	// As the log does it: an ABORT of one that goes back would give that up.
	r.apply = func(cmd *pb.Command) (*pb.Result, error) {
		if o := cmd.GetSteerRollout().GetOrder(); o != rollBack {
			t.Errorf("proposed %v", o)
		}
		if r.rollout.GetPhase() == back {
			return &pb.Result{Code: pb.ResultCode_RESULT_CODE_PRECONDITION}, nil
		}
		r.rollout = &pb.Rollout{Group: "default", Phase: back, Reason: cmd.GetSteerRollout().GetReason()}
		return &pb.Result{Code: pb.ResultCode_RESULT_CODE_OK}, nil
	}
	steer := func(order pb.RolloutOrder) {
		t.Helper()
		res, err := pb.NewModelServiceClient(r.conn).SteerRollout(t.Context(), &pb.SteerRolloutRequest{Order: order})
		if err != nil || res.GetRollout().GetPhase() != back || res.GetRollout().GetReason() != "aborted" {
			t.Errorf("%v: %v, %v", order, res, err)
		}
	}
	for _, order := range []pb.RolloutOrder{abort, abort, rollBack} {
		steer(order)
	}
	if len(r.commands) != 1 {
		t.Errorf("proposed %v", r.commands)
	}
	// Another abort comes in between.
	r.lock(func() { r.rollout.Phase = running })
	apply := r.apply
	r.apply = func(cmd *pb.Command) (*pb.Result, error) {
		r.rollout.Phase = back
		return apply(cmd)
	}
	steer(abort)
}

// An abort takes nothing back that is done: the log refuses it under its own name.
func TestAbortRollout_ThatIsDone(t *testing.T) {
	r := twoInstances(t)
	r.lock(func() {
		r.rollout = &pb.Rollout{
			Group:    "default",
			Phase:    pb.RolloutPhase_ROLLOUT_PHASE_DONE,
			Target:   versionOf("2"),
			Previous: versionOf("1"),
		}
	})
	order := pb.RolloutOrder_ROLLOUT_ORDER_ABORT
	_, err := pb.NewModelServiceClient(r.conn).SteerRollout(t.Context(), &pb.SteerRolloutRequest{Order: order})
	if err != nil {
		t.Fatal(err)
	}
	if got := r.commands[0].GetSteerRollout().GetOrder(); got != order {
		t.Errorf("proposed %v", got)
	}
}

// A way back is given up only if a standby is left.
func TestGiveUpRollout(t *testing.T) {
	ready, down := pb.InstanceState_INSTANCE_STATE_READY, pb.InstanceState_INSTANCE_STATE_DOWN
	for name, c := range map[string]struct {
		phase pb.RolloutPhase
		n2    pb.InstanceState
		has   string
		want  codes.Code
	}{
		"nothing goes back": {pb.RolloutPhase_ROLLOUT_PHASE_RUNNING, ready, "1", codes.FailedPrecondition},
		"a standby has it":  {pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK, ready, "1", codes.OK},
		"the standby would load it": {
			pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK,
			ready,
			"2",
			codes.FailedPrecondition,
		},
		"there is no standby anyway": {pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK, down, "2", codes.OK},
	} {
		r := twoInstances(t)
		r.lock(func() {
			r.rollout = &pb.Rollout{Group: "default", Phase: c.phase, Target: versionOf("2"), Previous: versionOf("1")}
			r.instances[0].State, r.instances[1].State, r.instances[1].Model = ready, c.n2, versionOf(c.has)
		})
		_, err := pb.NewModelServiceClient(r.conn).SteerRollout(t.Context(), &pb.SteerRolloutRequest{
			Order: pb.RolloutOrder_ROLLOUT_ORDER_GIVE_UP,
		})
		if status.Code(err) != c.want {
			t.Errorf("%s: %v", name, err)
		}
		// What logs know.
		if err == nil && r.commands[0].GetSteerRollout().GetOrder() != pb.RolloutOrder_ROLLOUT_ORDER_ABORT {
			t.Errorf("%s: proposed %v", name, r.commands)
		}
	}
}

// Who names no group gets the only one there is if the default one is not found, which must not
// look like a rollout in the wrong phase.
func TestSteerRollout_NoGroup(t *testing.T) {
	for _, order := range []pb.RolloutOrder{
		pb.RolloutOrder_ROLLOUT_ORDER_ABORT, pb.RolloutOrder_ROLLOUT_ORDER_ROLL_BACK,
		pb.RolloutOrder_ROLLOUT_ORDER_GIVE_UP,
	} {
		r := twoInstances(t)
		_, err := pb.NewModelServiceClient(r.conn).SteerRollout(t.Context(), &pb.SteerRolloutRequest{
			Group: "other",
			Order: order,
		})
		if status.Code(err) != codes.NotFound || len(r.commands) > 0 {
			t.Errorf("%v: %v", order, err)
		}
	}
}
