// SPDX-License-Identifier: Apache-2.0

package recovery

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// fakePeers is n1's view of an in-memory network.
type fakePeers struct {
	Peers
	listeners map[string]*bufconn.Listener
}

func (fakePeers) Introduce() *peerpb.HelloRequest {
	return &peerpb.HelloRequest{NodeId: "n1", Address: "n1", ClusterId: "c"}
}

func (f fakePeers) Dial(address string) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			if l := f.listeners[address]; l != nil {
				return l.DialContext(ctx)
			}
			return nil, errors.New("no route")
		}))
}

type fakeSurvivor struct {
	pb.UnimplementedSurvivorServiceServer
	report  *pb.InspectResponse
	reaches string
}

func (f fakeSurvivor) Inspect(_ context.Context, req *pb.InspectRequest) (*pb.InspectResponse, error) {
	r := proto.CloneOf(f.report)
	for _, address := range req.GetProbe() {
		if address == f.reaches {
			r.Reached = append(r.Reached, address)
		}
	}
	return r, nil
}

func TestPlan_AMemberThatOnlyAnotherSurvivorReaches(t *testing.T) {
	for reaches, want := range map[string]string{
		"":   "",
		"n4": "node n2 reaches a member at n4, which node n1 does not",
	} {
		peers := fakePeers{listeners: map[string]*bufconn.Listener{}}
		for id, other := range map[string]string{"n1": "", "n2": reaches} {
			server, l := grpc.NewServer(), bufconn.Listen(1<<16)
			pb.RegisterSurvivorServiceServer(server, fakeSurvivor{
				report:  report(id, 2, 10).InspectResponse,
				reaches: other,
			})
			go func() { _ = server.Serve(l) }()
			t.Cleanup(server.Stop)
			peers.listeners[id] = l
		}
		p, err := (&Node{Peers: peers}).plan(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if got, _, _ := strings.Cut(p.GetRefusal(), ":"); got != want || len(p.GetSurvivors()) != 2 {
			t.Errorf("want refusal %q: %v", want, p.RecoveryPlan)
		}
	}
}

func TestOpenGeneration_Corrupt(t *testing.T) {
	path := filepath.Join(t.TempDir(), File)
	for _, content := range []string{"", `{"generation":`, `{"generatiom":5}`} {
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := OpenGeneration(path); err == nil || !strings.Contains(err.Error(), "is corrupt") {
			t.Errorf("%q: %v", content, err)
		}
	}
}

func (f fakeSurvivor) Prepare(context.Context, *pb.PrepareRequest) (*pb.PrepareResponse, error) {
	return &pb.PrepareResponse{Node: f.report.GetNode()}, nil
}

type fakeStore struct {
	pb.UnimplementedBackupPeerServiceServer
}

func (fakeStore) ListStores(context.Context, *pb.ListStoresRequest) (*pb.ListStoresResponse, error) {
	return &pb.ListStoresResponse{Stores: []*pb.ListStoresResponse_Store{{Backups: []*pb.Backup{
		{Name: "foreign", Status: "good", ClusterId: "d", Index: 90},
		{
			Name:          "continued",
			Status:        "good",
			ClusterId:     "e",
			CreatedUnixMs: 1,
			Summary:       &pb.BackupSummary{Ancestors: []*pb.Ancestor{{ClusterId: "c"}}},
		},
		{Name: "partial", Status: "incomplete", ClusterId: "c", Index: 80},
		{Name: "late", Status: "good", ClusterId: "c", Index: 11},
	}}}}, nil
}

// soleSurvivor has a log up to index, and fails at Lead.
func soleSurvivor(t *testing.T, index uint64) *Node {
	t.Helper()
	server, l := grpc.NewServer(), bufconn.Listen(1<<16)
	pb.RegisterSurvivorServiceServer(server, fakeSurvivor{report: report("n1", 2, index).InspectResponse})
	pb.RegisterBackupPeerServiceServer(server, fakeStore{})
	go func() { _ = server.Serve(l) }()
	t.Cleanup(server.Stop)
	return &Node{Peers: fakePeers{listeners: map[string]*bufconn.Listener{"n1": l}}}
}

func TestPlan_NamesANewerBackup(t *testing.T) {
	for index, want := range map[uint64]int{10: 2, 11: 1} {
		resp, err := soleSurvivor(t, index).PlanRecovery(t.Context(), nil)
		got := resp.GetPlan().GetWarnings()
		if err != nil ||
			len(got) != want ||
			!strings.Contains(got[0], "backup continued") ||
			want > 1 && !strings.Contains(got[1], "backup late") {
			t.Errorf("log up to %d: %q, %v", index, got, err)
		}
	}
}

func TestRecover_InterruptedAfterAChange(t *testing.T) {
	_, err := soleSurvivor(t, 10).Recover(t.Context(), &pb.RecoverRequest{Survivors: []string{"n1"}})
	if !errors.Is(err, hastate.ErrOutcomeUnknown) || !strings.Contains(err.Error(), "(n1) may serve nothing") {
		t.Error(err)
	}
}
