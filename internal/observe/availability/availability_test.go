// SPDX-License-Identifier: Apache-2.0

package availability

import (
	"bytes"
	"context"
	"errors"
	"math"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	second = 1000
	hour   = 3600 * second
	day    = state.DayMillis
	lease  = 4 * second
	// begin is noon UTC.
	begin = 20_000*day + 12*hour
)

// timeline applies commands for group "g" under a wall clock that the test sets.
type timeline struct {
	*testing.T
	m   *fsm.Machine
	now int64
}

func openMachine(t *testing.T, path string) *fsm.Machine {
	t.Helper()
	m, err := fsm.Open(fsm.Options{Path: path, FlushInterval: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Close() })
	return m
}

// newTimeline returns a group that has served for 10 s.
func newTimeline(t *testing.T, level uint32) *timeline {
	t.Helper()
	l := &timeline{T: t, m: openMachine(t, filepath.Join(t.TempDir(), "state.db")), now: begin}
	l.apply(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{ClusterId: "c", FeatureLevel: level}}})
	l.create()
	l.takeOver(0)
	l.serve(10 * second)
	return l
}

func (l *timeline) create() {
	l.apply(&pb.Command{Op: &pb.Command_ConfigureGroup{ConfigureGroup: &pb.ConfigureGroup{Group: "g"}}})
}

func (l *timeline) apply(cmd *pb.Command) *pb.Result {
	l.Helper()
	data, err := proto.Marshal(&pb.Entry{WallUnixMs: l.now, Commands: []*pb.Command{cmd}})
	if err != nil {
		l.Fatal(err)
	}
	index, _ := l.m.Applied()
	res := l.m.Apply(&raft.Log{Index: index + 1, Term: 1, Type: raft.LogCommand, Data: data}).([]*pb.Result)[0]
	if res.GetCode() != pb.ResultCode_RESULT_CODE_OK {
		l.Fatalf("%v: %v", cmd, res)
	}
	return res
}

func (l *timeline) group() *pb.Group {
	g, _ := l.m.Group("g")
	return g
}

// serve renews once a second.
func (l *timeline) serve(ms int64) {
	for range ms / second {
		l.now += second
		l.apply(&pb.Command{
			Op: &pb.Command_Renew{
				Renew: &pb.RenewBatch{
					Holder: "n1",
					Items:  []*pb.RenewBatch_Item{{Group: "g", Epoch: l.group().GetEpoch()}},
				},
			},
		})
	}
}

func (l *timeline) grant() {
	g := l.group()
	l.apply(&pb.Command{Op: &pb.Command_Grant{Grant: &pb.Grant{
		Group:       "g",
		Holder:      "n1",
		TtlMs:       lease,
		IfEpoch:     g.GetEpoch(),
		IfLastRenew: g.GetLastRenew(),
		Kind:        pb.TransitionKind_TRANSITION_KIND_REGRANT,
	}}})
}

func (l *timeline) serving(after int64) {
	l.now += after
	l.apply(&pb.Command{
		Op: &pb.Command_Serving{
			Serving: &pb.Serving{Group: "g", Holder: "n1", Epoch: l.group().GetEpoch(), PromoteMs: 100},
		},
	})
}

func (l *timeline) takeOver(after int64) {
	l.now += after
	l.grant()
	l.serving(0)
}

func (l *timeline) release(reason string, detectMs uint64) {
	l.apply(&pb.Command{
		Op: &pb.Command_Release{
			Release: &pb.Release{
				Group:    "g",
				Holder:   "n1",
				Epoch:    l.group().GetEpoch(),
				Reason:   reason,
				DetectMs: detectMs,
			},
		},
	})
}

func (l *timeline) handOver(drainMs uint64) {
	l.apply(&pb.Command{Op: &pb.Command_Handover{Handover: &pb.Handover{
		Group:   "g",
		From:    "n1",
		To:      "n1",
		IfEpoch: l.group().GetEpoch(),
		TtlMs:   lease,
		Kind:    pb.TransitionKind_TRANSITION_KIND_SWITCHOVER,
		GrantMs: drainMs,
	}}})
}

func (l *timeline) revoke(reason string) {
	l.apply(&pb.Command{
		Op: &pb.Command_Revoke{Revoke: &pb.Revoke{Group: "g", IfEpoch: l.group().GetEpoch(), Reason: reason}},
	})
}

// checkExpiry runs the leader's check with an expired lease and returns how much it proposed.
func (l *timeline) checkExpiry(times int) (proposals int) {
	r := ExpiryReporter{
		State:   l.m,
		Expired: func(*pb.Group) bool { return true },
		Propose: func(_ context.Context, cmd *pb.Command) (*pb.Result, error) {
			proposals++
			return l.apply(cmd), nil
		},
	}
	var reported map[string]uint64
	for range times {
		reported = r.check(l.Context(), reported)
	}
	return proposals
}

func (l *timeline) ask(req *pb.GetAvailabilityRequest) (*pb.GetAvailabilityResponse, error) {
	s := Server{
		State: l.m,
		Read:  func(context.Context) error { return nil },
		Now:   func() time.Time { return time.UnixMilli(l.now) },
	}
	return s.GetAvailability(l.Context(), req)
}

func (l *timeline) since(ms int64) *pb.GetAvailabilityResponse {
	l.Helper()
	r, err := l.ask(&pb.GetAvailabilityRequest{Group: "g", SinceUnixMs: ms, ObjectivePercent: 99})
	if err != nil {
		l.Fatal(err)
	}
	return r
}

func (l *timeline) want(t *pb.AvailabilityTotals, up, down, unknown uint64) {
	l.Helper()
	if t.GetUpMs() != up || t.GetPlannedDownMs()+t.GetUnplannedDownMs() != down || t.GetUnknownMs() != unknown {
		l.Errorf("got %v, want up %d, down %d, unknown %d", t, up, down, unknown)
	}
}

func TestOutageCauses(t *testing.T) {
	released := func(reason string) func(*timeline) {
		return func(l *timeline) {
			l.release(reason, 0)
			l.takeOver(second)
		}
	}
	for _, c := range []struct {
		name, cause string
		planned     bool
		down        uint64
		fault       func(*timeline)
	}{
		{"host killed", "NODE_LOST", false, 5 * second, func(l *timeline) { l.takeOver(5 * second) }},
		{"host killed without a standby", "NODE_LOST", false, hour + 6*second, func(l *timeline) {
			l.now += 6 * second
			l.checkExpiry(1)
			l.takeOver(hour)
		}},
		{"node ended", "NODE_LOST", false, second, released(election.ReasonEnded)},
		{"not renewed", "NODE_LOST", false, second, released(election.ReasonNotRenewed)},
		{"server hung while renewing", "SERVER_FAILED", false, 4 * second, func(l *timeline) {
			l.release("no answer", 3*second)
			l.takeOver(second)
		}},
		{"all nodes off", "NO_QUORUM", false, hour - lease/2, func(l *timeline) { l.takeOver(hour) }},
		{"renewal delayed by a lost quorum", "NO_QUORUM", false, hour + 2*second - lease/2, func(l *timeline) {
			l.now += hour
			l.serve(second)
			released(election.ReasonNotRenewed)(l)
		}},
		{"recovery", "NO_QUORUM", false, 2*hour - lease/2, func(l *timeline) {
			l.now += hour
			l.apply(&pb.Command{
				Op: &pb.Command_Recover{
					Recover: &pb.Recover{Groups: []string{"g"}, Epoch: l.group().GetLastRenew() + 1, RevisionLeap: 9},
				},
			})
			l.takeOver(hour)
		}},
		{"forced", "FORCED_FAILOVER", false, second, func(l *timeline) {
			l.revoke("operator: now")
			released("revoked")(l)
		}},
		{"restore", "RESTORE", true, second, func(l *timeline) {
			l.revoke(state.RestoredReason)
			released("revoked")(l)
		}},
		{"switchover", "SWITCHOVER", true, 2500, func(l *timeline) {
			l.handOver(2 * second)
			l.serving(500)
		}},
		{"interrupted switchover", "SWITCHOVER", true, second, released("operator" + election.NoHandover)},
		{"shutdown", "SHUTDOWN", true, second, released(election.ReasonStopping)},
		{"drill", "DRILL", true, 5 * second, func(l *timeline) {
			l.apply(&pb.Command{
				Op: &pb.Command_SetDrill{
					SetDrill: &pb.Drill{
						Group:  "g",
						NodeId: "n1",
						Epoch:  l.group().GetEpoch(),
						Fault:  pb.DrillFault_DRILL_FAULT_ISOLATE_NODE,
					},
				},
			})
			l.takeOver(5 * second)
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := newTimeline(t, 2)
			c.fault(l)
			l.serve(10 * second)
			r := l.since(begin - hour)
			l.want(r.GetTotals(), uint64(l.now-begin)-c.down, c.down, hour)
			want := &pb.CauseTotal{
				Cause:   pb.OutageCause(pb.OutageCause_value["OUTAGE_CAUSE_"+c.cause]),
				Planned: c.planned,
				Outages: 1,
				DownMs:  c.down,
			}
			if len(r.GetCauses()) != 1 || !proto.Equal(r.GetCauses()[0], want) {
				t.Errorf("causes %v, want %v", r.GetCauses(), want)
			}
		})
	}
}

func TestFailedSwitchoverIsUnplannedFromItsFailure(t *testing.T) {
	l := newTimeline(t, 2)
	l.handOver(0)
	l.now += second
	l.release("promotion failed", 0)
	l.takeOver(9 * second)
	l.serve(80 * second)
	r := l.since(begin)
	want := &pb.AvailabilityTotals{
		AvailabilityPercent: proto.Float64(90),
		UpMs:                90 * second,
		PlannedDownMs:       second,
		UnplannedDownMs:     9 * second,
		PlannedOutages:      1,
		UnplannedOutages:    1,
	}
	b := r.GetBudget()
	if !proto.Equal(r.GetTotals(), want) ||
		r.GetMttfMs() != 90*second ||
		r.GetMttrMs() != 9*second ||
		b.GetAllowedMs() != second ||
		b.GetLeftMs() != -9*second {
		t.Errorf("got %v", r)
	}
}

func TestEndOfTheRecord(t *testing.T) {
	l := newTimeline(t, 2)
	l.now += second
	l.want(l.since(begin).GetTotals(), 10*second, 0, 0)
	l.now += 9 * second
	l.want(l.since(begin).GetTotals(), 10*second, 0, 10*second)
	if n := l.checkExpiry(3); n != 1 {
		t.Errorf("the expiry was proposed %d times", n)
	}
	l.now += 2 * day
	r := l.since(begin)
	l.want(r.GetTotals(), 10*second, 2*day+10*second, 0)
	if len(r.GetDays()) != 3 || !r.GetOutages()[0].GetOngoing() || r.GetTotals().GetUnplannedOutages() != 1 {
		t.Fatalf("got %v", r)
	}
	l.want(r.GetDays()[1].GetTotals(), 0, day, 0)
	local, _ := l.ask(&pb.GetAvailabilityRequest{Group: "g", SinceUnixMs: begin, Level: pb.ReadLevel_READ_LEVEL_LOCAL})
	l.want(local.GetTotals(), 10*second, 10*second, 2*day)
}

func TestWallClockJumps(t *testing.T) {
	t.Run("forward", func(t *testing.T) {
		l := newTimeline(t, 2)
		l.now += hour
		l.serve(10 * second)
		l.want(l.since(begin).GetTotals(), 19*second, 0, hour+second)
	})
	for name, jump := range map[string]int64{"ten years ahead and back": 3650 * day, "to 1970 and back": -begin} {
		t.Run(name, func(t *testing.T) {
			l := newTimeline(t, 2)
			l.now += jump
			l.serve(10 * second)
			l.now -= jump
			l.serve(10 * second)
			l.want(l.since(begin).GetTotals(), 19*second, 0, 11*second)
		})
	}
	t.Run("back a little", func(t *testing.T) {
		l := newTimeline(t, 2)
		l.now -= 8 * second
		l.serve(20 * second)
		l.want(l.since(begin).GetTotals(), 22*second, 0, 0)
	})
	t.Run("back during an outage", func(t *testing.T) {
		l := newTimeline(t, 2)
		l.release("failed", 0)
		l.takeOver(-5 * second)
		l.serve(20 * second)
		l.want(l.since(begin).GetTotals(), 25*second-100, 100, 0)
	})
	t.Run("boot a day ahead", func(t *testing.T) {
		l := newTimeline(t, 2)
		l.takeOver(day + hour)
		l.serve(10 * second)
		l.now -= day
		l.serve(20 * second)
		l.want(l.since(begin).GetTotals(), 29*second+lease/2, hour+11*second-lease/2, 0)
	})
	t.Run("boot in 1970, corrected before serving", func(t *testing.T) {
		l := newTimeline(t, 2)
		l.now = hour
		l.grant()
		l.serving(begin)
		l.serve(10 * second)
		l.want(l.since(begin).GetTotals(), 20*second, 0, hour-10*second)
	})
}

func TestFlappingStaysBoundedAndCovers400Days(t *testing.T) {
	l := newTimeline(t, 2)
	flap := func(down int64) {
		l.release("failed", 0)
		l.takeOver(down)
		l.serve(second)
	}
	const days, flapsPerDay = 700, 3
	for range days {
		for range flapsPerDay - 1 {
			flap(second)
		}
		flap(day - (2*flapsPerDay-1)*second)
	}
	for range 1000 {
		flap(second)
	}
	if spans, _ := l.m.Availability("g"); len(spans) != state.MaxRecentSpans+state.MaxOlderSpans {
		t.Errorf("%d spans", len(spans))
	}
	r := l.since(1)
	if got := r.GetTotals(); got.GetUnknownMs() != 0 || len(r.GetDays()) != 401 || len(r.GetOutages()) != maxOutages {
		t.Errorf("%v in %d days with %d outages listed", got, len(r.GetDays()), len(r.GetOutages()))
	}
	l.want(r.GetDays()[7].GetTotals(), flapsPerDay*second, day-flapsPerDay*second, 0)
	l.want(l.since(l.now-100*second).GetTotals(), 50*second, 50*second, 0)
	widened := l.since(l.now - 1000*second)
	if widened.GetSinceUnixMs() > l.now-2000*second || widened.GetTotals().GetUnplannedOutages() != 1000 {
		t.Errorf("a period that splits a day's total starts at %d with %v",
			widened.GetSinceUnixMs()-l.now, widened.GetTotals())
	}

	g := l.group()
	l.apply(&pb.Command{
		Op: &pb.Command_DeleteGroup{
			DeleteGroup: &pb.DeleteGroup{Group: "g", IfEpoch: g.GetEpoch(), IfLastRenew: g.GetLastRenew()},
		},
	})
	if spans, cursor := l.m.Availability("g"); len(spans) > 0 || cursor != nil {
		t.Errorf("a deleted group has %d spans and cursor %v", len(spans), cursor)
	}
}

func TestTimeAfterABackupIsUnknownInANewCluster(t *testing.T) {
	for _, down := range []bool{false, true} {
		l := newTimeline(t, 2)
		if down {
			l.release("failed", 0)
		}
		s, err := l.m.BeginStream()
		if err != nil {
			t.Fatal(err)
		}
		var backup bytes.Buffer
		_, err = s.WriteTo(&backup)
		header := &pb.ArchiveHeader{
			ClusterId:  s.ClusterID,
			Index:      s.Index,
			Term:       s.Term,
			Revision:   s.Revision,
			StateBytes: uint64(s.Size),
		}
		path := filepath.Join(t.TempDir(), "state.db")
		_, _, seedErr := fsm.WriteSeed(path, &backup, header, fsm.Seed{
			First: &pb.InitCluster{ClusterId: "new", FeatureLevel: 2},
			Index: 1000,
		})
		if err := errors.Join(err, s.Close(), seedErr); err != nil {
			t.Fatal(err)
		}
		l.m, l.now = openMachine(t, path), l.now+day
		l.want(l.since(begin).GetTotals(), 10*second, 0, day)
		l.takeOver(0)
		l.serve(5 * second)
		l.want(l.since(begin).GetTotals(), 15*second, 0, day)
	}
}

func TestLevel1HasNoRecord(t *testing.T) {
	l := newTimeline(t, 1)
	l.takeOver(hour)
	if spans, cursor := l.m.Availability("g"); len(spans) > 0 || cursor != nil {
		t.Errorf("level 1 has stored %v, %v", spans, cursor)
	}
	_, err := l.ask(&pb.GetAvailabilityRequest{Group: "g"})
	if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "hactl cluster upgrade") {
		t.Errorf("at level 1: %v", err)
	}
	l.apply(&pb.Command{Op: &pb.Command_RaiseFeatureLevel{RaiseFeatureLevel: &pb.RaiseFeatureLevel{Level: 2}}})
	l.serve(6 * second)
	l.want(l.since(begin).GetTotals(), 5*second, 0, hour+11*second)
}

func TestBadRequests(t *testing.T) {
	l := newTimeline(t, 2)
	for _, req := range []*pb.GetAvailabilityRequest{
		{ObjectivePercent: 100},
		{ObjectivePercent: -1},
		{ObjectivePercent: math.NaN()},
		{SinceUnixMs: l.now + hour},
		{SinceUnixMs: begin, UntilUnixMs: begin},
		{UntilUnixMs: math.MinInt64},
		{Group: strings.Repeat("g", hastate.MaxNameBytes+1)},
	} {
		if _, err := l.ask(req); !errors.Is(err, hastate.ErrInvalid) {
			t.Errorf("%v: %v", req, err)
		}
	}
	if _, err := l.ask(&pb.GetAvailabilityRequest{Group: "other"}); !errors.Is(err, hastate.ErrNotFound) {
		t.Errorf("unknown group: %v", err)
	}
}

func TestOnlyALocalReadWorksWithoutAQuorum(t *testing.T) {
	l := newTimeline(t, 2)
	noQuorum := errors.New("no quorum")
	s := Server{
		State: l.m,
		Read:  func(context.Context) error { return noQuorum },
		Now:   func() time.Time { return time.UnixMilli(l.now) },
	}
	for level, want := range map[pb.ReadLevel]error{
		pb.ReadLevel_READ_LEVEL_UNSPECIFIED: noQuorum,
		pb.ReadLevel_READ_LEVEL_LOCAL:       nil,
	} {
		_, err := s.GetAvailability(t.Context(), &pb.GetAvailabilityRequest{Group: "g", Level: level})
		if !errors.Is(err, want) {
			t.Errorf("%v: got %v, want %v", level, err, want)
		}
	}
}

func TestAValidLeaseIsNotReportedAsExpired(t *testing.T) {
	l := newTimeline(t, 2)
	r := ExpiryReporter{
		State:   l.m,
		Expired: func(*pb.Group) bool { return false },
		Propose: func(_ context.Context, cmd *pb.Command) (*pb.Result, error) {
			t.Errorf("proposed %v", cmd)
			return l.apply(cmd), nil
		},
	}
	r.check(t.Context(), nil)
}
