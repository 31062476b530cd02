// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

type trail struct {
	level   uint32
	entries []*pb.AuditEntry
	// unapplied entries are committed, and reach entries with the next read.
	unapplied []*pb.AuditEntry
}

func (s *trail) read(context.Context) error {
	s.entries, s.unapplied = append(s.entries, s.unapplied...), nil
	return nil
}

func (s *trail) FeatureLevel() uint32                            { return s.level }
func (s *trail) Audit(fsm.AuditQuery) ([]*pb.AuditEntry, uint64) { return s.entries, 0 }

func (s *trail) propose(_ context.Context, cmd *pb.Command) error {
	s.unapplied = append(s.unapplied, cmd.GetAppendAudit().GetEntries()...)
	return nil
}

// drain runs r until it is idle.
func drain(t *testing.T, r *Recorder, s *trail) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := errors.Join(r.Run(ctx, s.read, s.propose), s.read(ctx)); err != nil {
		t.Fatal(err)
	}
}

func newRecorder(level uint32) (*Recorder, *trail, *bytes.Buffer) {
	s, log := &trail{level: level}, &bytes.Buffer{}
	return NewRecorder("n1", s, slog.New(slog.NewTextHandler(log, nil))), s, log
}

var pause = Call{
	Method: "/hastate.v1.GroupService/Pause", Change: true, Who: auth.Principal{Name: "ops", Role: auth.Operator},
	From: "10.0.0.9:1", Request: &pb.PauseRequest{Group: "llm"},
}

func TestDescribe_LeavesOutSecrets(t *testing.T) {
	for want, req := range map[string]proto.Message{
		"name=m version=1 size_bytes=7": &pb.RegisterRequest{Request: &pb.RequestId{Seq: 3}, Model: &pb.ModelVersion{
			Ref:       &pb.ModelRef{Name: "m", Version: "1"},
			Uri:       "https://user:secret@host/m",
			Labels:    map[string]string{"token": "secret"},
			SizeBytes: 7,
		}},
		"":                          &pb.RestoreSnapshotRequest{Chunk: []byte("secret")},
		`group="a b\n" force=true`:  &pb.FailoverRequest{Group: "a b\n", Force: true, Reason: "secret"},
		"certificate_id=0a1b":       &pb.UnrevokeRequest{CertificateId: "0a1b"},
		"order=ROLLOUT_ORDER_ABORT": &pb.SteerRolloutRequest{Order: pb.RolloutOrder_ROLLOUT_ORDER_ABORT},
	} {
		if got := describe(req); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestRecord_OnlyChangesReachTheTrail(t *testing.T) {
	r, s, log := newRecorder(2)
	download, refused, unknown := pause, pause, pause
	download.Change, refused.Err = false, status.Error(codes.PermissionDenied, "needs admin")
	unknown.Err = hastate.ToStatus(&hastate.OutcomeUnknownError{Reason: "secret"})
	for _, c := range []Call{pause, download, refused, unknown} {
		r.Record(c)
	}
	drain(t, r, s)
	if len(s.entries) != 2 || s.entries[1].Outcome != "OutcomeUnknown" {
		t.Fatalf("trail: %v", s.entries)
	}
	want := &pb.AuditEntry{
		UnixMs:  s.entries[0].UnixMs,
		Who:     "ops",
		Role:    "operator",
		From:    "10.0.0.9:1",
		Node:    "n1",
		Action:  "GroupService/Pause",
		Target:  "group=llm",
		Outcome: "OK",
	}
	if !proto.Equal(s.entries[0], want) {
		t.Errorf("got %v, want %v", s.entries[0], want)
	}
	text := log.String()
	if strings.Count(text, "msg=audit") != 4 ||
		!strings.Contains(text, "needs admin") ||
		strings.Contains(text, "secret") {
		t.Errorf("log:\n%s", text)
	}
}

func TestRecord_OnlyLogsAttemptsWithoutALeader(t *testing.T) {
	r, s, log := newRecorder(2)
	for _, err := range []error{&hastate.NotLeaderError{}, &hastate.NotLeaderError{LeaderID: "n2"}, nil} {
		attempt := pause
		attempt.Err = hastate.ToStatus(err)
		r.Record(attempt)
	}
	drain(t, r, s)
	if len(s.entries) != 1 || s.entries[0].Outcome != "OK" || strings.Count(log.String(), "msg=audit") != 3 {
		t.Errorf("trail %v, log %s", s.entries, log)
	}
}

func TestRecord_OnlyLogsAtLevel1(t *testing.T) {
	r, s, log := newRecorder(1)
	r.Record(pause)
	drain(t, r, s)
	if len(s.entries) != 0 || !strings.Contains(log.String(), "who=ops") {
		t.Errorf("trail %v, log %s", s.entries, log)
	}
}

func TestRecord_IsBoundedWithoutAQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, s, log := newRecorder(2)
		refused := pause
		refused.Err = status.Error(codes.PermissionDenied, "no")
		for range maxPending + 1 {
			r.Record(pause)
			r.Record(refused)
		}
		drain(t, r, s)
		text := log.String()
		if len(s.entries) != maxPending ||
			strings.Count(text, "queue is full") != 1 ||
			strings.Count(text, "PermissionDenied") != refusalBurst {
			t.Errorf("%d entries, %d refusals logged", len(s.entries), strings.Count(text, "PermissionDenied"))
		}
	})
}

func TestRun_RetriesWithoutLossOrDuplicates(t *testing.T) {
	for _, committed := range []bool{false, true} {
		r, s, _ := newRecorder(2)
		r.Record(pause)
		err := r.Run(t.Context(), s.read, func(ctx context.Context, cmd *pb.Command) error {
			if committed {
				_ = s.propose(ctx, cmd)
			}
			return hastate.ErrOutcomeUnknown
		})
		drain(t, r, s)
		if !errors.Is(err, hastate.ErrOutcomeUnknown) || len(s.entries) != 1 {
			t.Errorf("committed %v: error %v, trail %v", committed, err, s.entries)
		}
	}
}
