// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"cmp"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// library is hashicorp/raft alone, in memory. It records what Raft asks of its stores and its
// transport.
type library struct {
	*raft.InmemStore
	*raft.InmemTransport
	raft.MockFSM
	snapshots *raft.InmemSnapshotStore

	mu    sync.Mutex
	calls []string
}

// newLibrary prepares node n1 of a cluster of voters.
func newLibrary(t *testing.T, voters ...raft.ServerID) *library {
	t.Helper()
	l := &library{InmemStore: raft.NewInmemStore(), snapshots: raft.NewInmemSnapshotStore()}
	_, l.InmemTransport = raft.NewInmemTransport("n1")
	err := raft.BootstrapCluster(l.config(), l.InmemStore, l.InmemStore, l.snapshots, l, configuration(voters...))
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func configuration(voters ...raft.ServerID) (c raft.Configuration) {
	for _, id := range voters {
		c.Servers = append(c.Servers, raft.Server{ID: id, Address: raft.ServerAddress(id)})
	}
	return c
}

// config is that of a node, but with all log messages recorded as calls.
func (l *library) config() *raft.Config {
	c := (&Node{
		cfg: Config{NodeID: "n1", Profile: election.Lan, Snapshot: SnapshotPolicy{Interval: time.Hour}},
		log: slog.New(slog.DiscardHandler),
	}).raftConfig()
	c.Logger.(hclog.InterceptLogger).RegisterSink(l)
	return c
}

func (l *library) start(t *testing.T) *raft.Raft {
	t.Helper()
	r, err := raft.NewRaft(l.config(), l, l, l, l.snapshots, l)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Shutdown().Error() })
	synctest.Wait()
	return r
}

func (l *library) record(call string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.calls = append(l.calls, call)
}

// recorded returns the calls so far that are among those of interest.
func (l *library) recorded(of ...string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(l.calls), func(call string) bool { return !slices.Contains(of, call) })
}

func (l *library) Accept(_ string, _ hclog.Level, msg string, _ ...any) { l.record(msg) }
func (l *library) SetHeartbeatHandler(func(raft.RPC))                   { l.record("SetHeartbeatHandler") }

func (l *library) Restore(io.ReadCloser) error {
	l.record("Restore")
	return nil
}

func (l *library) Apply(*raft.Log) any {
	l.record("Apply")
	return nil
}

func (l *library) SetUint64(key []byte, value uint64) error {
	l.record(string(key))
	return l.InmemStore.SetUint64(key, value)
}

func (l *library) GetLog(index uint64, out *raft.Log) error {
	l.record("GetLog")
	return l.InmemStore.GetLog(index, out)
}

func TestAssume_StartOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLibrary(t, "n1")
		l.start(t)
		// The first read is of the last entry, for its index and term.
		want := []string{"GetLog", "CurrentTerm", "GetLog", "SetHeartbeatHandler"}
		if got := l.recorded(want...); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestAssume_SnapshotCountsAsApplied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLibrary(t, "n1")
		if _, err := l.snapshots.Create(raft.SnapshotVersionMax, 7, 1, configuration("n1"), 1, l); err != nil {
			t.Fatal(err)
		}
		if applied := l.start(t).AppliedIndex(); applied != 7 || len(l.recorded("Restore")) > 0 {
			t.Errorf("applied index %d, calls %q", applied, l.recorded("Restore"))
		}
	})
}

// No time passes in this test, so no timer of Raft's expires by itself.
func TestAssume_ReloadFiresTheTimer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &Node{Raft: newLibrary(t, "n1").start(t)}
		before := n.Raft.State()
		n.fireElectionTimer(election.Lan.Heartbeat)
		synctest.Wait()
		if before != raft.Follower || n.Raft.State() != raft.Leader {
			t.Errorf("%v, then %v", before, n.Raft.State())
		}
	})
}

func TestAssume_PreVotes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLibrary(t, "n1", "n2", "n3")
		l.start(t)
		_, peer := raft.NewInmemTransport("peer")
		peer.Connect("n1", l.InmemTransport)
		from := func(id string) raft.RPCHeader {
			return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(id)}
		}
		granted := func() bool {
			var answer raft.RequestPreVoteResponse
			err := peer.RequestPreVote(
				"n1",
				"n1",
				&raft.RequestPreVoteRequest{RPCHeader: from("n3"), Term: 3, LastLogTerm: 2, LastLogIndex: 9},
				&answer,
			)
			if err != nil {
				t.Fatal(err)
			}
			return answer.Granted
		}
		err := peer.AppendEntries(
			"n1",
			"n1",
			&raft.AppendEntriesRequest{RPCHeader: from("n2"), Term: 2},
			&raft.AppendEntriesResponse{},
		)
		if err != nil {
			t.Fatal(err)
		}
		if granted() {
			t.Error("granted although there is a leader")
		}
		wait.Elapse(10 * election.Lan.Heartbeat)
		if !granted() {
			t.Error("refused although the leader is gone")
		}
		for _, msg := range append(slices.Collect(maps.Keys(restless)), msgPreVoteRejected, msgHeartbeatTimeout) {
			if len(l.recorded(msg)) == 0 {
				t.Errorf("Raft did not log %q", msg)
			}
		}
	})
}

func TestAssume_ObserverIsSynchronous(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, proceed := newLibrary(t, "n1").start(t), make(chan struct{})
		r.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
			if o.Data == raft.Candidate {
				<-proceed
			}
			return false
		}))
		wait.Elapse(10 * election.Lan.Heartbeat)
		blocked := r.State()
		close(proceed)
		synctest.Wait()
		if blocked != raft.Candidate || r.State() != raft.Leader {
			t.Errorf("%v while the filter ran, then %v", blocked, r.State())
		}
	})
}

func TestAssume_Barrier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLibrary(t, "n1")
		r := l.start(t)
		wait.Elapse(10 * election.Lan.Heartbeat)
		if err := r.Barrier(0).Error(); err != nil || len(l.recorded("Apply")) != 0 {
			t.Errorf("after Raft's barrier: %q, %v", l.recorded("Apply"), err)
		}
		if err := r.Apply(nil, 0).Error(); err != nil || len(l.recorded("Apply")) != 1 {
			t.Errorf("after an empty command: %q, %v", l.recorded("Apply"), err)
		}
	})
}

// The package comment names the version of Raft that is in use, and only tests that exist.
func TestAssumptionsAreDocumented(t *testing.T) {
	read := func(pattern string) (text string) {
		files, _ := filepath.Glob(pattern)
		for _, file := range files {
			data, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			text += string(data)
		}
		return text
	}
	doc := read("doc.go")
	version := regexp.MustCompile(`hashicorp/raft v\S+`).FindString(read("../../../go.mod"))
	if version == "" || !strings.Contains(doc, version+"\n") {
		t.Errorf("review the assumptions in doc.go for %q", version)
	}
	named := regexp.MustCompile(`\((?:(\S+) )?(Test\w+)\)`)
	for _, item := range strings.Split(doc, "//   - ")[1:] {
		item = strings.ReplaceAll(item, "\n//     ", " ") // a long item continues on the next line
		tests := named.FindAllStringSubmatch(item, -1)
		if len(tests) == 0 {
			t.Errorf("no test for: %s", item)
		}
		for _, m := range tests {
			if !strings.Contains(
				read(filepath.Join("../../..", cmp.Or(m[1], "internal/consensus/raftnode"), "*_test.go")),
				"\nfunc "+m[2]+"(",
			) {
				t.Errorf("%s does not exist", m[0])
			}
		}
	}
}
