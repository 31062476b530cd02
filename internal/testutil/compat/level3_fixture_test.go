// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"context"
	"errors"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

var writeLevel3 = flag.Bool("write-level3", false, "write the fixture of feature level 3")

func TestFixture_Level3(t *testing.T) {
	if *writeLevel3 {
		writeLevel3Fixture(t)
	}
	const resolutions = 3 // each request is counted by minute, by hour and by day
	dir := unpack(t, "level3", "cluster")
	for name, c := range map[string]struct {
		config  node.Config
		reports uint64
	}{
		"data directory": {node.Config{DataDir: filepath.Join(dir, "data")}, 2},
		"backup":         {node.Config{DataDir: t.TempDir(), Restore: node.RestoreConfig{From: filepath.Join(dir, "store")}}, 1},
	} {
		withLeader(t, c.config, func(n *node.Node) {
			state, served := n.Machine(), uint64(0)
			for _, p := range state.Requests("chat") {
				served += p.GetCounts().GetServed()
			}
			g, _ := state.Group("chat")
			spans, _ := state.Availability("chat")
			unreachable := slices.ContainsFunc(spans, func(s *pb.AvailabilitySpan) bool {
				return len(s.GetDown()) > 0 && s.GetDown()[0].GetCause() == pb.OutageCause_OUTAGE_CAUSE_UNREACHABLE
			})
			if state.FeatureLevel() < feature.Level3 || served != resolutions*100*c.reports || g.GetFailoversSinceCalm() != 0 || !unreachable {
				t.Errorf("%s: level %d, %d requests served, group %v, spans %v", name, state.FeatureLevel(), served, g, spans)
			}
		})
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// withLeader runs a one-node cluster for the duration of use.
func withLeader(t *testing.T, cfg node.Config, use func(*node.Node)) {
	t.Helper()
	cfg.NodeID, cfg.Listen, cfg.BootstrapExpect, cfg.Certificates = "n1", "127.0.0.1:0", 1, []*node.Certificate{nodeCertificate(t)}
	n, err := node.Open(cfg)
	must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	defer func() { cancel(); must(t, errors.Join(<-done, n.Close())) }()
	wait.Until(t, time.Minute, func() error {
		if ready, reason := n.Ready(); !ready || !n.Leading() {
			return errors.New("the node is not a ready leader: " + reason)
		}
		return nil
	})
	use(n)
}

// applyLevel3 logs each command that feature level 3 has added or extended.
func applyLevel3(t *testing.T, n *node.Node, batch uint64) {
	t.Helper()
	apply := func(cmd *pb.Command) *pb.Result {
		must(t, retry.Sleep(t.Context(), 10*time.Millisecond)) // so that no span is empty
		data, err := proto.Marshal(&pb.Entry{Commands: []*pb.Command{cmd}, WallUnixMs: time.Now().UnixMilli()})
		future := n.Raft().Apply(data, time.Minute)
		must(t, errors.Join(err, future.Error()))
		res := future.Response().([]*pb.Result)[0]
		if res.GetCode() != pb.ResultCode_RESULT_CODE_OK {
			t.Fatalf("%v: %v", cmd, res)
		}
		return res
	}
	g, _ := n.Machine().Group("chat")
	epoch := apply(&pb.Command{Op: &pb.Command_Grant{Grant: &pb.Grant{
		Group: "chat", Holder: "n1", TtlMs: 1000, IfEpoch: g.GetEpoch(), IfLastRenew: g.GetLastRenew(), Kind: pb.TransitionKind_TRANSITION_KIND_FAILOVER, ClusterFault: true,
	}}}).GetEpoch()
	apply(&pb.Command{Op: &pb.Command_Serving{Serving: &pb.Serving{Group: "chat", Holder: "n1", Epoch: epoch}}})
	apply(&pb.Command{Op: &pb.Command_Renew{Renew: &pb.RenewBatch{Holder: "n1", Items: []*pb.RenewBatch_Item{{Group: "chat", Epoch: epoch, AfterFailsafe: true}}}}})
	for _, cause := range []pb.OutageCause{pb.OutageCause_OUTAGE_CAUSE_UNREACHABLE, 0, pb.OutageCause_OUTAGE_CAUSE_REQUESTS_FAILING, 0} {
		apply(&pb.Command{Op: &pb.Command_ReportService{ReportService: &pb.ReportService{Group: "chat", Epoch: epoch, Cause: cause, AgoMs: 1}}})
	}
	counts := &pb.RequestCounts{Served: 100, Saved: 3, Failed: 2, ServerErrors: 1}
	apply(&pb.Command{Op: &pb.Command_ReportRequests{ReportRequests: &pb.ReportRequests{Group: "chat", NodeId: "n1", Batch: batch, Counts: counts}}})
}

func writeLevel3Fixture(t *testing.T) {
	t.Helper()
	dir, from := t.TempDir(), filepath.Join(unpack(t, "v0.2.0", "backups"), "store")
	data := filepath.Join(dir, "data")
	withLeader(t, node.Config{
		DataDir: data, Restore: node.RestoreConfig{From: from, IdentityFile: "testdata/backup.key"}, Backup: node.BackupConfig{To: filepath.Join(dir, "store")},
	}, func(n *node.Node) {
		applyLevel3(t, n, 1)
		conn, err := grpc.NewClient(n.Address(), grpc.WithTransportCredentials(insecure.NewCredentials()))
		must(t, err)
		defer conn.Close()
		backup, err := pb.NewBackupServiceClient(conn).TakeBackup(t.Context(), &pb.TakeBackupRequest{})
		for err == nil {
			_, err = backup.Recv()
		}
	})
	flushed, err := os.ReadFile(filepath.Join(data, "state.db"))
	must(t, err)
	withLeader(t, node.Config{DataDir: data}, func(n *node.Node) { applyLevel3(t, n, 2) })
	must(t, os.WriteFile(filepath.Join(data, "state.db"), flushed, 0o600)) // the second batch is only in the log
	must(t, exec.CommandContext(t.Context(), "tar", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--exclude=place",
		"-czf", "testdata/level3/cluster.tar.gz", "-C", dir, "data", "store").Run())
}
