// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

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
			state, served, failed := n.Machine(), uint64(0), uint64(0)
			for _, p := range state.Requests("chat") {
				served += p.GetCounts().GetServed()
				failed += p.GetCounts().GetFailed()
			}
			// The second process fails the 7 requests that the first had in flight.
			if served != resolutions*100*c.reports || failed != resolutions*(2*c.reports+7*(c.reports-1)) {
				t.Errorf("%s: %d requests served, %d failed", name, served, failed)
			}
			if last := state.RequestReports("chat"); len(last) != 1 || last[0].GetInFlight() != 7 || last[0].GetProcess() != c.reports || last[0].GetUnixMs() == 0 {
				t.Errorf("%s: last reports %v", name, last)
			}
			if g, _ := state.Group("chat"); state.FeatureLevel() < feature.Level3 || g.GetFailoversSinceCalm() != 0 {
				t.Errorf("%s: level %d, group %v", name, state.FeatureLevel(), g)
			}
			spans, cursor := state.Availability("chat")
			var outages strings.Builder
			for _, span := range spans {
				if span.GetUpMs() > 0 {
					fmt.Fprintf(&outages, "up %d, ", span.GetUpMs())
				}
				for _, down := range span.GetDown() {
					fmt.Fprintf(&outages, "%s %d, ", strings.TrimPrefix(down.GetCause().String(), "OUTAGE_CAUSE_"), down.GetDownMs())
				}
			}
			if strings.Count(outages.String(), level3Outages) != int(c.reports) || cursor.GetPausedMs() != 600 {
				t.Errorf("%s: outages %s cursor %v", name, &outages, cursor)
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

// level3Outages are the outages and uptimes, in milliseconds, that one applyLevel3 records.
const level3Outages = "NO_QUORUM 1600, up 2400, NO_QUORUM 700, up 800, NO_QUORUM 1300, up 3800, NODE_LOST 1500, up 4800, SERVER_FAILED 500, " +
	"up 4900, SWITCHOVER 300, up 3500, NO_QUORUM 600, up 1099, UNREACHABLE 100, up 100, REQUESTS_FAILING 100, "

// applyLevel3 logs each command that feature level 3 has added or extended.
func applyLevel3(t *testing.T, n *node.Node, batch uint64) {
	t.Helper()
	wall := time.Now().Add(-time.Hour).UnixMilli() + int64(batch)*60_000
	apply := func(cmd *pb.Command) *pb.Result {
		wall += 100
		data, err := proto.Marshal(&pb.Entry{Commands: []*pb.Command{cmd}, WallUnixMs: wall})
		future := n.Raft().Apply(data, time.Minute)
		must(t, errors.Join(err, future.Error()))
		res := future.Response().([]*pb.Result)[0]
		if res.GetCode() != pb.ResultCode_RESULT_CODE_OK {
			t.Fatalf("%v: %v", cmd, res)
		}
		return res
	}
	var epoch uint64
	serve := func(cmd *pb.Command) {
		epoch = apply(cmd).GetEpoch()
		apply(&pb.Command{Op: &pb.Command_Serving{Serving: &pb.Serving{Group: "chat", Holder: "n1", Epoch: epoch}}})
	}
	grant := func(c *pb.Grant) {
		c.Group, c.Holder, c.TtlMs, c.Kind, c.ClusterFault = "chat", "n1", 1000, pb.TransitionKind_TRANSITION_KIND_FAILOVER, true
		g, _ := n.Machine().Group("chat")
		c.IfEpoch, c.IfLastRenew = g.GetEpoch(), g.GetLastRenew()
		serve(&pb.Command{Op: &pb.Command_Grant{Grant: c}})
	}
	grant(&pb.Grant{})
	wall += 1400
	grant(&pb.Grant{LeaderAgeMs: 100, HolderSurvived: true})
	wall += 5000
	grant(&pb.Grant{Evidence: &pb.LossEvidence{ServedAgoMs: 1200, PausedMs: 700, ResumedAgoMs: 2000, NoQuorumAgoMs: 300}})
	wall += 5000
	apply(&pb.Command{Op: &pb.Command_ReportExpiry{ReportExpiry: &pb.ReportExpiry{Group: "chat", IfLastRenew: epoch, Evidence: &pb.LossEvidence{ServedAgoMs: 1300}}}})
	grant(&pb.Grant{})
	wall += 5000
	recent := &pb.LossEvidence{ServedAgoMs: 100}
	apply(&pb.Command{Op: &pb.Command_Release{Release: &pb.Release{Group: "chat", Holder: "n1", Epoch: epoch, Reason: "process exited", DetectMs: 300, Evidence: recent}}})
	grant(&pb.Grant{})
	wall += 5000
	serve(&pb.Command{Op: &pb.Command_Handover{Handover: &pb.Handover{
		Group: "chat", From: "n1", To: "n1", IfEpoch: epoch, TtlMs: 1000, Kind: pb.TransitionKind_TRANSITION_KIND_SWITCHOVER, GrantMs: 200, Evidence: recent,
	}}})
	wall += 5000
	renewal := &pb.RenewBatch_Item{Group: "chat", Epoch: epoch, AfterFailsafe: true, PausedMs: 600, ResumedAgoMs: 1000}
	apply(&pb.Command{Op: &pb.Command_Renew{Renew: &pb.RenewBatch{Holder: "n1", Items: []*pb.RenewBatch_Item{renewal}}}})
	for _, cause := range []pb.OutageCause{pb.OutageCause_OUTAGE_CAUSE_UNREACHABLE, 0, pb.OutageCause_OUTAGE_CAUSE_REQUESTS_FAILING, 0} {
		apply(&pb.Command{Op: &pb.Command_ReportService{ReportService: &pb.ReportService{Group: "chat", Epoch: epoch, Cause: cause, AgoMs: 1}}})
	}
	counts := &pb.RequestCounts{Served: 100, Saved: 3, Failed: 2, ServerErrors: 1}
	apply(&pb.Command{Op: &pb.Command_ReportRequests{ReportRequests: &pb.ReportRequests{Group: "chat", NodeId: "n1", Batch: batch, Counts: counts, InFlight: 7, Process: batch}}})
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
