// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"errors"
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/storage/datadir"
	"github.com/hastate/hastate/internal/storage/logstore"
	"github.com/hastate/hastate/internal/testutil/memdir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

type release struct {
	commit  string
	version string
}

var (
	// lastRelease is the one that a rolling upgrade starts from, and that a rollback returns to.
	lastRelease = release{"7eb79ba4", "v0.8.0"}
	// olderRelease is the newest one that is refused.
	olderRelease = release{"d5ded299", "v0.7.0"}
)

// buildRelease builds hanode, hactl and testdata/oldclient from the source of the release, and
// returns their directory. It needs the git history. The tests share each build, so call it before
// t.Parallel.
func buildRelease(t *testing.T, r release) string {
	t.Helper()
	dir, err := filepath.Abs("../../bin/_releases/" + r.commit) // ./... skips names with an underscore
	if err != nil {
		t.Fatal(err)
	}
	runBuild(t, "testdata/build-release.sh", dir, r.commit, r.version)
	return filepath.Join(dir, "bin")
}

// level1Dirs returns the data directories of a cluster of three whose feature level has never been
// raised. Its nodes use both log stores.
func level1Dirs(t *testing.T) (dirs []string) {
	const clusterID = "0123456789abcdef"
	var voters raft.Configuration
	for _, id := range []raft.ServerID{"n1", "n2", "n3"} {
		voters.Servers = append(voters.Servers, raft.Server{ID: id, Address: raft.ServerAddress(id)})
	}
	first, err := proto.Marshal(&pb.Entry{Commands: []*pb.Command{
		{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{ClusterId: clusterID}}},
	}})
	if err != nil {
		t.Fatal(err)
	}

	for i, store := range []logstore.Kind{logstore.Segments, logstore.Bolt, logstore.Segments} {
		config := raft.DefaultConfig()
		config.LocalID = voters.Servers[i].ID
		dir, err := datadir.Open(datadir.Config{
			Path:     memdir.New(t),
			NodeID:   string(config.LocalID),
			LogStore: store,
			Clock:    clock.Boot{},
			Logger:   slog.New(slog.DiscardHandler),
			Halt:     func(err error) { t.Error(err) },
		})
		if err != nil {
			t.Fatal(err)
		}
		err = errors.Join(
			dir.Identity.Pin(clusterID),
			raft.BootstrapCluster(config, dir.Log, dir.Log, dir.Snapshots, nil, voters),
			dir.Log.StoreLog(&raft.Log{Index: 2, Term: 1, Type: raft.LogCommand, Data: first}),
			dir.Close(),
		)
		if err != nil {
			t.Fatal(err)
		}
		dirs = append(dirs, dir.Path())
	}
	return dirs
}
