// SPDX-License-Identifier: Apache-2.0

package erase

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/storage/datadir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// store is a state without Raft.
type store struct {
	t    *testing.T
	path string
	m    *fsm.Machine
	// proposals is how many a Server may make until it loses its leader.
	proposals int
}

func newStore(t *testing.T) *store {
	t.Helper()
	s := &store{t: t, path: filepath.Join(t.TempDir(), "state.db"), proposals: 1000}
	s.open()
	t.Cleanup(func() { _ = s.m.Close() })
	s.apply(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{ClusterId: "c1"}}})
	s.apply(&pb.Command{Op: &pb.Command_RaiseFeatureLevel{RaiseFeatureLevel: &pb.RaiseFeatureLevel{Level: 2}}})
	return s
}

func (s *store) open() {
	var err error
	if s.m, err = fsm.Open(fsm.Options{Path: s.path}); err != nil {
		s.t.Fatal(err)
	}
}

func (s *store) restart() {
	if err := s.m.Close(); err != nil {
		s.t.Fatal(err)
	}
	s.open()
}

func (s *store) apply(cmd *pb.Command) *pb.Result {
	data, err := proto.Marshal(&pb.Entry{Commands: []*pb.Command{cmd}})
	if err != nil {
		s.t.Fatal(err)
	}
	applied, _ := s.m.Applied()
	return s.m.Apply(&raft.Log{Index: applied + 1, Term: 1, Type: raft.LogCommand, Data: data}).([]*pb.Result)[0]
}

func (s *store) do(op *pb.SessionOp) {
	s.apply(&pb.Command{Op: &pb.Command_Sessions{Sessions: &pb.SessionOps{Ops: []*pb.SessionOp{op}}}})
}

// put writes a session of group g whose ID is its labels.
func (s *store) put(labels string) {
	session := &pb.Session{Group: "g", Id: labels, Labels: map[string]string{}}
	for label := range strings.SplitSeq(labels, ",") {
		key, value, _ := strings.Cut(label, "=")
		session.Labels[key] = value
	}
	s.do(&pb.SessionOp{Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: session}}})
}

func (s *store) delete(id string) {
	s.do(&pb.SessionOp{Op: &pb.SessionOp_Delete{Delete: &pb.DeleteRequest{Group: "g", Id: id}}})
}

func (s *store) purge(req *pb.PurgeSessionsRequest) (*pb.PurgeSessionsResponse, error) {
	server := Server{
		Eraser: &Eraser{dir: &datadir.Dir{State: s.m}},
		Read:   func(context.Context) error { return nil },
		Propose: func(_ context.Context, cmd *pb.Command) (*pb.Result, error) {
			s.proposals--
			if s.proposals < 0 {
				return nil, hastate.ErrNoLeader
			}
			return s.apply(cmd), nil
		},
	}
	return server.PurgeSessions(s.t.Context(), req)
}

// wantErasure purges, and checks whether that starts an erasure.
func (s *store) wantErasure(want bool, when string, req *pb.PurgeSessionsRequest) {
	s.t.Helper()
	before := s.m.EraseBefore()
	resp, err := s.purge(req)
	erases := s.m.EraseBefore() != before
	if err != nil || erases != want || resp.GetNothingToErase() == want || resp.GetIndex() != s.m.EraseBefore() {
		s.t.Errorf("%s: an erasure starts: %v; the response is %v, %v", when, erases, resp, err)
	}
}

func anyOf(selectors ...string) *pb.PurgeSessionsRequest {
	req := &pb.PurgeSessionsRequest{}
	for _, selector := range selectors {
		req.AnyOf = append(req.AnyOf, &pb.PurgeSelector{Selector: strings.Split(selector, ",")})
	}
	return req
}

func TestPurgeSessions_ReportsAnInterruption(t *testing.T) {
	// The first proposal deletes the session, the second records the purge, and the third starts the
	// erasure.
	outcomes := []error{hastate.ErrNoLeader, hastate.ErrOutcomeUnknown, hastate.ErrOutcomeUnknown, nil}
	for proposals, want := range outcomes {
		s := newStore(t)
		s.put("user=42")
		s.proposals = proposals
		req := &pb.PurgeSessionsRequest{Selector: []string{"user=42"}}
		if _, err := s.purge(req); !errors.Is(err, want) {
			t.Errorf("leader lost after %d proposals: got %v, want %v", proposals, err, want)
		}
		s.proposals = 3
		s.wantErasure(want != nil, "repeated", req)
	}
}

func TestPurgeSessions_TakesManySelectors(t *testing.T) {
	s := newStore(t)
	for _, labels := range []string{"user=1", "user=2,tenant=a", "user=2,tenant=b", "user=3,tenant=a", "user=1,x=y"} {
		s.put(labels)
	}
	s.proposals = 3 // one batch of deletions, one record, and one erasure
	resp, err := s.purge(anyOf("user=1", "tenant=a,user=2", "x=y", "user=9"))
	if err != nil || resp.GetMatched() != 3 || !slices.Equal(resp.GetMatchedBySelector(), []uint64{2, 1, 1, 0}) {
		t.Fatalf("got %v, %v", resp, err)
	}
	page, err := s.m.Sessions(fsm.SessionQuery{Group: "g"})
	var left []string
	for _, session := range page.Sessions {
		left = append(left, session.GetId())
	}
	if !slices.Equal(left, []string{"user=2,tenant=b", "user=3,tenant=a"}) {
		t.Errorf("left: %q, %v", left, err)
	}
}

func TestPurgeSessions_RefusesBadSelectors(t *testing.T) {
	both := anyOf("user=1")
	both.Selector = []string{"user=2"}
	for name, c := range map[string]struct {
		req  *pb.PurgeSessionsRequest
		want error
	}{
		"none":      {anyOf(), hastate.ErrInvalid},
		"empty":     {&pb.PurgeSessionsRequest{AnyOf: []*pb.PurgeSelector{{}}}, hastate.ErrInvalid},
		"malformed": {anyOf("user=1", "user"), hastate.ErrInvalid},
		"both":      {both, hastate.ErrInvalid},
		"too many":  {anyOf(slices.Repeat([]string{"user=1"}, hastate.MaxPurgeSelectors+1)...), hastate.ErrLimit},
	} {
		s := newStore(t)
		s.put("user=1")
		s.proposals = 0
		if _, err := s.purge(c.req); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}

func TestPurgeSessions_ErasesOnlyForAMatch(t *testing.T) {
	// Two labels, so that the filter is all but certain to know that they are absent.
	absent := anyOf("user=9,tenant=z")
	s := newStore(t)
	for _, labels := range []string{"user=1", "user=2", "user=3", "user=4", "user=5"} {
		s.put(labels)
	}
	s.wantErasure(false, "nothing matches", absent)
	s.wantErasure(true, "a session matches", anyOf("user=1"))
	s.wantErasure(false, "it is erased already", anyOf("user=1"))

	s.delete("user=2")
	s.wantErasure(false, "another session was deleted", absent)
	s.wantErasure(true, "a deleted session matches", anyOf("user=2"))
	s.wantErasure(true, "it is asked for", &pb.PurgeSessionsRequest{EraseDeleted: true})

	s.delete("user=3")
	s.restart()
	s.wantErasure(true, "a session that was deleted before a restart matches",
		&pb.PurgeSessionsRequest{Group: "other", Selector: []string{"user=3"}})
	s.delete("user=4")
	s.wantErasure(true, "a session of a group that was not scanned was deleted", anyOf("user=4"))

	s.delete("user=5")
	s.wantErasure(false, "another session was deleted after a scan", absent)
	s.wantErasure(true, "a session that only a scan has seen was deleted", anyOf("user=5"))
}
