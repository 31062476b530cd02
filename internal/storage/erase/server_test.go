// SPDX-License-Identifier: Apache-2.0

package erase

import (
	"context"
	"errors"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/storage/datadir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// serverWithSession returns a Server with one session labeled user=42. It loses its leader after
// some proposals.
func serverWithSession(t *testing.T, proposals int) Server {
	t.Helper()
	m, err := fsm.Open(fsm.Options{Path: filepath.Join(t.TempDir(), "state.db")})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = m.Close() })
	var index uint64
	apply := func(cmd *pb.Command) *pb.Result {
		data, err := proto.Marshal(&pb.Entry{Commands: []*pb.Command{cmd}})
		if err != nil {
			t.Fatal(err)
		}
		index++
		return m.Apply(&raft.Log{Index: index, Term: 1, Type: raft.LogCommand, Data: data}).([]*pb.Result)[0]
	}
	apply(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{ClusterId: "c1"}}})
	apply(&pb.Command{Op: &pb.Command_RaiseFeatureLevel{RaiseFeatureLevel: &pb.RaiseFeatureLevel{Level: 2}}})
	put := &pb.PutRequest{Session: &pb.Session{Group: "g", Id: "s", Labels: map[string]string{"user": "42"}}}
	apply(&pb.Command{
		Op: &pb.Command_Sessions{Sessions: &pb.SessionOps{Ops: []*pb.SessionOp{{Op: &pb.SessionOp_Put{Put: put}}}}},
	})
	return Server{
		Eraser: &Eraser{dir: &datadir.Dir{State: m}},
		Read:   func(context.Context) error { return nil },
		Propose: func(_ context.Context, cmd *pb.Command) (*pb.Result, error) {
			proposals--
			if proposals < 0 {
				return nil, hastate.ErrNoLeader
			}
			return apply(cmd), nil
		},
	}
}

func TestPurgeSessions_ReportsAnInterruption(t *testing.T) {
	// The first proposal deletes the session, and the second starts the erasure.
	for proposals, want := range []error{hastate.ErrNoLeader, hastate.ErrOutcomeUnknown, nil} {
		_, err := serverWithSession(t, proposals).PurgeSessions(t.Context(), &pb.PurgeSessionsRequest{
			Selector: []string{"user=42"},
		})
		if !errors.Is(err, want) {
			t.Errorf("leader lost after %d proposals: got %v, want %v", proposals, err, want)
		}
	}
}
