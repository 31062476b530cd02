// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"compress/gzip"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/testutil/exhaustive"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestMain(m *testing.M) {
	wait.SetParallel(6) // the nodes mostly wait for their elections
	m.Run()
}

// releases are the directories in testdata with the data of a release.
var releases = []string{"v0.1.0", "v0.2.0", "v0.3.0", "v0.4.0", "v0.5.0", "v0.6.0", "v0.7.0", "v0.8.0"}

// releasesSince returns the releases from first on.
func releasesSince(first string) []string { return releases[slices.Index(releases, first):] }

// sampleSince is releasesSince for a test that starts nodes. A node needs seconds for each
// fixture, so the sample has only the oldest and the newest.
func sampleSince(first string) []string {
	return exhaustive.Sample([]string{first, releases[len(releases)-1]}, releasesSince(first))
}

func eachRelease(t *testing.T, test func(t *testing.T, release string)) {
	t.Helper()
	t.Parallel()
	for _, release := range sampleSince("v0.1.0") {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			test(t, release)
		})
	}
}

func TestFixture_DataDirectory(t *testing.T) { eachRelease(t, testDataDirectory) }

func testDataDirectory(t *testing.T, release string) {
	t.Helper()
	for _, store := range []string{"bolt", "segments"} {
		t.Run(store, func(t *testing.T) {
			dir := unpack(t, release, store)
			if _, found, err := openState(t, unpack(t, release, store)).Session("chat", "s3"); err != nil || !found {
				t.Fatalf("the deletion of s3 must be only in the log, so that the test replays it (%v)", err)
			}
			// The second start reads what this version wrote on top of the released data.
			for _, name := range []string{"first start", "second start"} {
				t.Run(name, func(t *testing.T) {
					conn := runNode(t, dir)
					compareContents(t, conn, dir)
					if release != "v0.1.0" {
						compareSecurity(t, conn, dir)
					}
					reply, err := pb.NewSessionServiceClient(conn).Put(t.Context(), &pb.PutRequest{
						Session: &pb.Session{Group: "new", Id: "s"},
					})
					if err != nil {
						t.Fatal(err)
					}
					want := expected[pb.ListGroupsResponse](t, dir, "groups").GetHeader()
					got := reply.GetHeader()
					if got.GetClusterId() != want.GetClusterId() || got.GetRevision() <= want.GetRevision() {
						t.Errorf("header of a new write is %v, the last one of the release was %v", got, want)
					}
				})
			}
		})
	}
}

// This test fails if a new state format refuses or drops the rollouts of format 7.
func TestFixture_Rollout(t *testing.T) { eachRelease(t, testRollout) }

func testRollout(t *testing.T, release string) {
	t.Helper()
	dir := unpack(t, release, "rollout")
	want := expected[pb.GetRolloutResponse](t, dir, "rollout").GetRollout()
	if want.GetPhase() != pb.RolloutPhase_ROLLOUT_PHASE_RUNNING {
		t.Fatalf("the fixture has no rollout in progress: %v", want)
	}
	t.Run("state file", func(t *testing.T) {
		compare(t, "rollouts", openState(t, dir).Rollouts(), []*pb.Rollout{want})
	})
	t.Run("node", func(t *testing.T) {
		conn := runNode(t, dir)
		compareContents(t, conn, dir)
		reply, err := pb.NewModelServiceClient(conn).GetRollout(t.Context(), &pb.GetRolloutRequest{Group: "chat"})
		if err != nil {
			t.Fatal(err)
		}
		// The leader continues the rollout, so its progress may have changed.
		plan := func(r *pb.Rollout) []*pb.Rollout {
			return []*pb.Rollout{
				{Number: r.GetNumber(), Target: r.GetTarget(), Previous: r.GetPrevious(), Plan: r.GetPlan()},
			}
		}
		compare(t, "rollouts", plan(reply.GetRollout()), plan(want))
	})
}

func TestFixture_Archive(t *testing.T) { eachRelease(t, testArchive) }

func testArchive(t *testing.T, release string) {
	t.Helper()
	dir := unpack(t, release, "archive")
	archive, err := os.ReadFile(filepath.Join(dir, "state.hasnap"))
	if err != nil {
		t.Fatal(err)
	}
	conn := runNode(t, dir)
	stream, err := pb.NewClusterServiceClient(conn).RestoreSnapshot(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for chunk := range slices.Chunk(archive, 64<<10) {
		if stream.Send(&pb.RestoreSnapshotRequest{Chunk: chunk}) != nil {
			break // CloseAndRecv returns the cause
		}
	}
	if _, err := stream.CloseAndRecv(); err != nil {
		t.Fatal(err)
	}
	compareContents(t, conn, dir)
}

// compareContents compares what a node serves with what the release reported for the fixture.
func compareContents(t *testing.T, conn *grpc.ClientConn, dir string) {
	t.Helper()
	ctx := t.Context()
	groups := expected[pb.ListGroupsResponse](t, dir, "groups")
	for _, want := range groups.GetGroups() {
		name := want.GetName()
		group, groupErr := pb.NewGroupServiceClient(conn).GetGroup(ctx, &pb.GetGroupRequest{Group: name})
		sessions, listErr := pb.NewSessionServiceClient(conn).List(ctx, &pb.ListRequest{Group: name})
		if err := errors.Join(groupErr, listErr); err != nil {
			t.Fatal(err)
		}
		if group.GetHeader().GetClusterId() != groups.GetHeader().GetClusterId() {
			want.Epoch = max(want.GetEpoch(), group.GetGroup().GetEpoch()) // a restore may raise it
		}
		compare(t, "group "+name, []*pb.Group{withoutLease(group.GetGroup())}, []*pb.Group{withoutLease(want)})
		compare(t, "sessions of "+name, sessions.GetSessions(),
			expected[pb.ListResponse](t, dir, "sessions-"+name).GetSessions())
	}
	models, modelsErr := pb.NewModelServiceClient(conn).ListModels(ctx, &pb.ListModelsRequest{})
	history, historyErr := pb.NewGroupServiceClient(conn).History(ctx, &pb.HistoryRequest{Group: "chat"})
	if err := errors.Join(modelsErr, historyErr); err != nil {
		t.Fatal(err)
	}
	want := expected[pb.ListModelsResponse](t, dir, "models")
	compare(t, "models", models.GetModels(), want.GetModels())
	compare(t, "aliases", models.GetAliases(), want.GetAliases())
	compare(t, "history", history.GetTransitions(), expected[pb.HistoryResponse](t, dir, "history").GetTransitions())
}

// withoutLease keeps the fields of a group that do not change when its lease expires.
func withoutLease(g *pb.Group) *pb.Group {
	return &pb.Group{
		Name: g.GetName(), Epoch: g.GetEpoch(), Policy: g.GetPolicy(), DesiredModel: g.GetDesiredModel(),
		Paused: g.GetPaused(), PauseReason: g.GetPauseReason(), Transitions: g.GetTransitions(),
	}
}

func compare[M proto.Message](t *testing.T, what string, got, want []M) {
	t.Helper()
	if len(got) != len(want) || len(want) == 0 {
		t.Errorf("%s: got %d records, want %d", what, len(got), len(want))
		return
	}
	for i := range want {
		if !proto.Equal(got[i], want[i]) {
			t.Errorf("%s:\n got %.1000s\nwant %.1000s", what, protojson.Format(got[i]), protojson.Format(want[i]))
		}
	}
}

// expected reads a reply that hactl of the release printed.
func expected[T any, M interface {
	*T
	proto.Message
}](t *testing.T, dir, name string) M {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(dir, "expected", name+".json"))
	if err != nil {
		t.Fatal(err)
	}
	reply := M(new(T))
	if err := protojson.Unmarshal(data, reply); err != nil {
		t.Fatalf("%s.json: %v", name, err)
	}
	return reply
}

// unpack extracts a fixture into a new directory.
func unpack(t *testing.T, release, name string) string {
	t.Helper()
	compressed, err := os.Open(filepath.Join("testdata", release, name+".tar.gz"))
	if err != nil {
		t.Fatal(err)
	}
	defer compressed.Close()
	// The fixtures are mostly zeros, which Go decompresses much faster than the gzip command.
	archive, err := gzip.NewReader(compressed)
	if err != nil {
		t.Fatalf("decompress %s: %v", name, err)
	}

	dir := t.TempDir()
	tar := exec.CommandContext(t.Context(), "tar", "-xf", "-", "-C", dir)
	tar.Stdin = archive
	if out, err := tar.CombinedOutput(); err != nil {
		t.Fatalf("extract %s: %v: %s", name, err, out)
	}
	return dir
}

// openState opens the state file of a fixture without its log.
func openState(t *testing.T, dir string) *fsm.Machine {
	t.Helper()
	m, err := fsm.Open(fsm.Options{
		Path: filepath.Join(dir, "data", "state.db"),
		Halt: func(err error) { t.Error(err) },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := m.Close(); err != nil {
			t.Error(err)
		}
	})
	return m
}

// runNode runs a one-node cluster on dir/data until the test ends, and connects to it.
func runNode(t *testing.T, dir string, configure ...func(*node.Config)) *grpc.ClientConn {
	t.Helper()
	return connect(t, startNode(t, dir, configure...))
}

// startNode runs a one-node cluster on dir/data until the test ends, and waits until it is ready.
func startNode(t *testing.T, dir string, configure ...func(*node.Config)) *node.Node {
	t.Helper()
	cfg := node.Config{NodeID: "n1", DataDir: filepath.Join(dir, "data"), Listen: "127.0.0.1:0", BootstrapExpect: 1}
	for _, change := range configure {
		change(&cfg)
	}
	n, err := node.Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := errors.Join(<-done, n.Close()); err != nil {
			t.Error(err)
		}
	})
	wait.Until(t, time.Minute, func() error {
		if ready, reason := n.Ready(); !ready || !n.Leading() {
			return errors.New("the node is not a ready leader: " + reason)
		}
		return nil
	})
	return n
}

func connect(t *testing.T, n *node.Node) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient(n.Address(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}
