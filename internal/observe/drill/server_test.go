// SPDX-License-Identifier: Apache-2.0

package drill

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// primaryNode is the Server of n1, which serves group "g" with the standby n2.
type primaryNode struct {
	*Server
	status      *pb.StatusResponse
	epoch       uint64
	standbyDown bool
}

func newPrimaryNode(t *testing.T) *primaryNode {
	t.Helper()
	m, err := fsm.Open(fsm.Options{Path: filepath.Join(t.TempDir(), "state.db")})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Close() })
	apply := func(cmd *pb.Command) *pb.Result {
		data, _ := proto.Marshal(&pb.Entry{WallUnixMs: 1, Commands: []*pb.Command{cmd}})
		index, _ := m.Applied()
		res := m.Apply(&raft.Log{Index: index + 1, Term: 1, Type: raft.LogCommand, Data: data}).([]*pb.Result)[0]
		if res.GetCode() != pb.ResultCode_RESULT_CODE_OK {
			t.Fatalf("%v: %v", cmd, res)
		}
		return res
	}
	n := &primaryNode{status: &pb.StatusResponse{
		Standbys: []*pb.Standbys{{Group: "g", Eligible: 1, EligibleNodes: []string{"n2"}}},
		Quorum:   &pb.Quorum{Voters: 3, Reachable: 3, CanLose: 1},
	}}
	apply(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{ClusterId: "c", FeatureLevel: 2}}})
	apply(&pb.Command{Op: &pb.Command_ConfigureGroup{ConfigureGroup: &pb.ConfigureGroup{Group: "g"}}})
	n.epoch = apply(&pb.Command{Op: &pb.Command_Grant{Grant: &pb.Grant{
		Group: "g", Holder: "n1", TtlMs: 1000, Kind: pb.TransitionKind_TRANSITION_KIND_INITIAL,
	}}}).GetEpoch()
	apply(&pb.Command{Op: &pb.Command_Serving{Serving: &pb.Serving{Group: "g", Holder: "n1", Epoch: n.epoch}}})

	// The interceptor answers for the standby, so nothing is dialed.
	standby, err := grpc.NewClient(
		"unix:"+t.TempDir()+"/none",
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithUnaryInterceptor(
			func(
				_ context.Context,
				_ string,
				_, reply any,
				_ *grpc.ClientConn,
				_ grpc.UnaryInvoker,
				_ ...grpc.CallOption,
			) error {
				if n.standbyDown {
					return errors.New("connection refused")
				}
				reply.(*pb.GetGroupResponse).Group = &pb.Group{Name: "g"}
				return nil
			},
		),
	)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { standby.Close() })
	n.Server = &Server{
		NodeID: "n1", State: m,
		Read:    func(context.Context) error { return nil },
		Propose: func(_ context.Context, cmd *pb.Command) (*pb.Result, error) { return apply(cmd), nil },
		Conn:    func(raft.ServerID) (*grpc.ClientConn, error) { return standby, nil },
		Status:  func(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) { return n.status, nil },
		Switchover: func(context.Context, *pb.SwitchoverRequest) (*pb.SwitchoverResponse, error) {
			return nil, errors.New("unexpected switchover")
		},
	}
	return n
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want %q", err, text)
	}
}

func TestStartDrill_RecordsOnlyWhatWasConfirmed(t *testing.T) {
	n := newPrimaryNode(t)
	start := func(ifEpoch uint64, dryRun bool) error {
		_, err := n.StartDrill(t.Context(), &pb.StartDrillRequest{
			Group:   "g",
			Fault:   pb.DrillFault_DRILL_FAULT_SWITCHOVER,
			IfEpoch: ifEpoch,
			DryRun:  dryRun,
		})
		return err
	}
	if err := start(0, true); err != nil {
		t.Errorf("a dry run: %v", err)
	}
	wantError(t, start(n.epoch-1, false), "the primary has changed")
	n.standbyDown = true
	wantError(t, start(n.epoch, false), "their nodes do not respond")
	if _, err := n.GetDrill(t.Context(), nil); !errors.Is(err, hastate.ErrNotFound) {
		t.Fatalf("a drill was recorded: %v, %v", n.State.Drill(), err)
	}
	n.standbyDown = false
	if err := start(n.epoch, false); err != nil || n.State.Drill().GetEpoch() != n.epoch {
		t.Errorf("got %v, %v", n.State.Drill(), err)
	}
}

func TestTakeOver_SparesANewerPrimary(t *testing.T) {
	n := newPrimaryNode(t)
	p := &plan{drill: &pb.Drill{Group: "g", Fault: pb.DrillFault_DRILL_FAULT_SWITCHOVER, Epoch: n.epoch - 1}}
	wantError(t, n.takeOver(t.Context(), p), "the primary changed before the fault")
}

func TestRecovered_NeedsTheFormerRedundancy(t *testing.T) {
	n := newPrimaryNode(t)
	p := &plan{drill: &pb.Drill{Group: "g"}, standbys: []string{"n2"}, voters: 3}
	if err := n.recovered(t.Context(), p); err != nil {
		t.Error(err)
	}
	n.status.Quorum.Reachable = 2
	wantError(t, n.recovered(t.Context(), p), "reachable voters: 2")
	n.status.Standbys = nil
	wantError(t, n.recovered(t.Context(), p), "eligible standbys: 0")
}
