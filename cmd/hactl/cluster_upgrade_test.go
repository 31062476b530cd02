// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// fakeLevels is a cluster whose members all support level 2.
type fakeLevels struct {
	pb.UnimplementedFeatureServiceServer
	level atomic.Uint32
}

func (f *fakeLevels) UpgradeCluster(
	_ context.Context,
	req *pb.UpgradeClusterRequest,
) (*pb.UpgradeClusterResponse, error) {
	resp := &pb.UpgradeClusterResponse{PreviousLevel: f.level.Load(), Level: 2, DryRun: req.GetDryRun()}
	if !req.GetDryRun() {
		f.level.Store(2)
	}
	return resp, nil
}

func (f *fakeLevels) serve(t *testing.T) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	pb.RegisterClusterServiceServer(server, newFakeNode())
	pb.RegisterFeatureServiceServer(server, f)
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) })
	t.Cleanup(func() {
		server.Stop()
		serving.Wait()
	})
	return listener.Addr().String()
}

func TestClusterUpgrade(t *testing.T) {
	for _, tc := range []struct {
		args          string
		before, after uint32
		code          int
		want          string
	}{
		{"", 1, 1, exitUsage, "from 1 to 2? There is no way back"},
		{"--dry-run", 1, 1, exitOK, "Nothing was changed"},
		{"--dry-run --yes", 1, 1, exitOK, "Nothing was changed"},
		{"--yes", 1, 2, exitOK, "raised the feature level from 1 to 2"},
		{"--yes -o json", 1, 2, exitOK, `"level": 2`},
		{"", 2, 2, exitOK, "already at feature level 2"},
	} {
		var cluster fakeLevels
		cluster.level.Store(tc.before)
		code, stdout, stderr := runHere(t, nil,
			append([]string{"cluster", "upgrade", "--endpoints", cluster.serve(t)}, strings.Fields(tc.args)...)...)
		level := cluster.level.Load()
		if code != tc.code || level != tc.after || !strings.Contains(stdout+stderr, tc.want) {
			t.Errorf("%q at level %d: exit code %d, level %d, %s%s", tc.args, tc.before, code, level, stdout, stderr)
		}
	}
}
