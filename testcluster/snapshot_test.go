// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/storage/datadir"
	"github.com/hastate/hastate/internal/storage/logstore"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/snapshot"
	"github.com/hastate/hastate/transport"
)

// eager compacts the log after a few entries.
func eager(c *node.Config) {
	c.Snapshot = node.SnapshotPolicy{Interval: 20 * time.Millisecond, Threshold: 20, Trailing: 5}
}

// writeUntilCompacted writes at the leader, one entry after the other, until its log begins after
// an index. A snapshot alone does not mean that: compaction follows it, and waits for peers that
// catch up.
func writeUntilCompacted(t *testing.T, leader *Member, index uint64) {
	t.Helper()
	conn := dial(t, leader)
	n := 0
	wait.Until(t, Patience, func() error {
		n++
		_, err := pb.NewSessionServiceClient(conn).Put(within(t), &pb.PutRequest{
			Session: &pb.Session{Id: "fill-" + strconv.Itoa(n%7), Value: []byte(strconv.Itoa(n))},
		})
		if err != nil {
			return err
		}
		snapshot, err := strconv.ParseUint(leader.Node().Raft().Stats()["last_snapshot_index"], 10, 64)
		if err != nil {
			return err
		}
		first, err := leader.Node().FirstLogIndex()
		if err == nil && (snapshot < index || first <= index) {
			return fmt.Errorf("the newest snapshot is at %d and the log begins at %d, want both after %d",
				snapshot, first, index)
		}
		return err
	})
}

// snapshotsTo counts what was sent to a member of snapshots.
func snapshotsTo(c *Cluster, to *Member) uint64 {
	var n uint64
	for _, m := range c.Members {
		if m != to {
			n += c.Network.Sent(raftID(m), raftID(to), transport.KindSnapshot)
		}
	}
	return n
}

// caughtUp waits until a member has applied what a leader has.
func caughtUp(t *testing.T, m, leader *Member) {
	t.Helper()
	want, _ := leader.Node().Machine().Applied()
	wait.Until(t, Patience, func() error {
		if got, _ := m.Node().Machine().Applied(); got < want {
			return fmt.Errorf("%s has applied %d of %d", m.ID, got, want)
		}
		return nil
	})
}

// A follower that was away for long, and one whose log goes another way than the
// leader's, get a snapshot and go on with the log after it, also when they are
// restarted on the way.
func TestSnapshot_FarBehindAndDivergent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true, Configure: eager})
		leader := c.WaitLeader()
		put(t, leader, "s", "v0")

		behind := c.Others(leader)[0]
		index := behind.Node().Raft().LastIndex()
		behind.Crash()
		writeUntilCompacted(t, leader, index+100)
		behind.Start()
		caughtUp(t, behind, leader)
		if snapshotsTo(c, behind) == 0 {
			t.Fatal("the follower caught up without a snapshot")
		}

		// The leader is cut off with entries that only it has, while the others go on:
		// beyond them, or, as with a long tail, not that far.
		for round, tail := range []int{400, 400, 3, 3} {
			old := c.WaitLeader()
			others := c.Others(old)
			before := snapshotsTo(c, old)
			c.Network.Isolate(raftID(old))
			common := old.Node().Raft().CommitIndex()
			for range tail {
				old.Node().Raft().Barrier(0) // it is answered when the node leads no more
			}
			wait.Until(t, Patience, func() error {
				last := old.Node().Raft().LastIndex()
				if last < common+uint64(tail) && old.Node().Raft().State() == raft.Leader { //nolint:gosec // small
					return fmt.Errorf("%s has entries up to %d", old.ID, last)
				}
				return nil
			})
			next := c.WaitLeader(others...)
			restart := round%2 == 1
			if restart {
				old.Crash()
			}
			writeUntilCompacted(t, next, common+60)
			// The test network delivers on Heal what it has held, which may be an append of all
			// entries so far.
			writeUntilCompacted(t, next, next.Node().Raft().LastIndex()+1)
			if restart {
				old.Start()
			}
			c.Network.Heal()
			if restart { // again, while it catches up
				wait.Until(t, Patience, func() error {
					if snapshotsTo(c, old) == before {
						return fmt.Errorf("%s gets no snapshot", old.ID)
					}
					return nil
				})
				old.Crash()
				old.Start()
			}
			caughtUp(t, old, next)
			if snapshotsTo(c, old) == before {
				t.Fatal("the former leader caught up without a snapshot")
			}
		}
		// The state on the disk is the same as that in memory: all start from it.
		for _, m := range c.Members {
			m.Crash()
		}
		for _, m := range c.Members {
			m.Start()
		}
		if got, err := read(within(t), dial(t, c.WaitLeader()), "s"); err != nil || got != "v0" {
			t.Fatalf("got %q, %v", got, err)
		}
	})
}

// A node that has its state from a snapshot leads while nothing is written. The snapshot may have
// been taken behind entries that only Raft knows, as after an election: nobody must wait to see
// those.
func TestSnapshot_LeadsWhileNothingIsWritten(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true, Configure: eager})
		leader := c.WaitLeader()
		put(t, leader, "s", "v0")
		behind := c.Others(leader)[0]
		index := behind.Node().Raft().LastIndex()
		behind.Crash()
		writeUntilCompacted(t, leader, index+100)
		others := c.Running()
		written := leader.Node().Raft().LastIndex()
		for { // elections only, until there is a snapshot of them
			leader = c.WaitLeader()
			s, err := strconv.ParseUint(leader.Node().Raft().Stats()["last_snapshot_index"], 10, 64)
			if err != nil || s > written {
				break
			}
			makeLead(t, c, c.Others(leader)[0])
		}
		behind.Start()
		caughtUp(t, behind, leader)
		makeLead(t, c, behind)
		for _, m := range others {
			if got, err := read(within(t), dial(t, m), "s"); err != nil || got != "v0" {
				t.Errorf("read at %s: %q, %v", m.ID, got, err)
			}
		}
	})
}

// slowSnapshot is how long each part of a snapshot takes, of which there are two at least: a whole
// one takes longer than a leader goes without its majority.
const slowSnapshot = 1500 * time.Millisecond

// A voter that gets a snapshot may be the one that the leader needs for its majority. Raft reads it
// in its main loop, and answers nothing meanwhile.
func TestSnapshot_SlowToTheMajority(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true, Configure: eager})
		leader := c.WaitLeader()
		behind, lost := c.Others(leader)[0], c.Others(leader)[1]
		index := behind.Node().Raft().LastIndex()
		behind.Crash()
		writeUntilCompacted(t, leader, index+100)
		lost.Crash()
		c.Network.Slow(transport.KindSnapshot, slowSnapshot)
		behind.Start()
		leader = c.WaitLeader()
		caughtUp(t, behind, leader)
		put(t, leader, "s", "v")
		if snapshotsTo(c, behind) == 0 {
			t.Fatal("the follower caught up without a snapshot")
		}
	})
}

// After a restore all followers need a snapshot at the same time.
func TestArchive_RestoreSlowly(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true})
		leader := c.WaitLeader()
		put(t, leader, "s", "saved")
		archive := save(t, leader)
		put(t, leader, "s", "changed")
		c.Network.Slow(transport.KindSnapshot, slowSnapshot)
		if _, err := tryRestore(t, leader, archive); err != nil {
			t.Fatal(err)
		}
		for _, m := range c.Running() {
			wait.Until(t, Patience, func() error {
				got, err := read(within(t), dial(t, m), "s")
				if err == nil && got != "saved" {
					err = fmt.Errorf("%s has %q", m.ID, got)
				}
				return err
			})
		}
	})
}

// A leader that is lost before anybody else has the archive that it restores comes back with a
// state and a log that nothing of the others fits to. They have gone on without it, and their log
// still has its first entry.
func TestArchive_LeaderLostInARestore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true})
		leader := c.WaitLeader()
		wait.Until(t, Patience, func() error { // else the archive is taken for one of another cluster
			if leader.Node().Machine().ClusterID() == "" {
				return errors.New("the cluster has no id yet")
			}
			return nil
		})
		put(t, leader, "s", "saved")
		archive := save(t, leader)
		put(t, leader, "s", "changed")
		others := c.Others(leader)
		c.Network.Slow(transport.KindSnapshot, time.Hour)
		last := leader.Node().Raft().LastIndex()
		conn := dial(t, leader)
		ended := make(chan error, 1)
		ctx := within(t)
		go func() {
			_, err := sendArchive(ctx, conn, archive)
			ended <- err
		}()
		wait.Until(t, Patience, func() error {
			if got, _ := leader.Node().Machine().Applied(); got <= last {
				return fmt.Errorf("%s has the state of entry %d", leader.ID, got)
			}
			return nil
		})
		leader.Crash()
		if err := <-ended; err == nil {
			t.Error("the restore is said to have succeeded")
		}
		c.Network.Slow(transport.KindSnapshot, 0)
		next := c.WaitLeader(others...)
		put(t, next, "s", "later")
		leader.Start()
		caughtUp(t, leader, next)
		wait.Until(t, Patience, func() error {
			x, _, err := leader.Node().Machine().Session(hastate.DefaultGroup, "s")
			if got := string(x.GetValue()); err == nil && got != "later" {
				err = fmt.Errorf("%s has %q", leader.ID, got)
			}
			return err
		})
	})
}

// save reads a whole archive from one member.
func save(t *testing.T, m *Member) []byte {
	t.Helper()
	archive, err := rpc.SaveSnapshot(within(t), dial(t, m), pb.ReadLevel_READ_LEVEL_LINEARIZABLE)
	if err != nil {
		t.Fatal(err)
	}
	b, err := io.ReadAll(archive)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// restore sends an archive, over and over while nobody leads.
func restore(t *testing.T, m *Member, archive []byte) (reply *pb.RestoreSnapshotResponse, err error) {
	t.Helper()
	wait.Until(t, Patience, func() error {
		if reply, err = tryRestore(t, m, archive); errors.Is(err, hastate.ErrNoLeader) {
			return err
		}
		return nil
	})
	return reply, err
}

func tryRestore(t *testing.T, m *Member, archive []byte) (*pb.RestoreSnapshotResponse, error) {
	t.Helper()
	return sendArchive(within(t), dial(t, m), archive)
}

func sendArchive(
	ctx context.Context,
	conn grpc.ClientConnInterface,
	archive []byte,
) (*pb.RestoreSnapshotResponse, error) {
	stream, err := pb.NewClusterServiceClient(conn).RestoreSnapshot(ctx)
	if err != nil {
		return nil, err
	}
	for len(archive) > 0 {
		n := min(len(archive), 200<<10)
		if err := stream.Send(&pb.RestoreSnapshotRequest{Chunk: archive[:n]}); err != nil {
			break // CloseAndRecv says why
		}
		archive = archive[n:]
	}
	reply, err := stream.CloseAndRecv()
	return reply, hastate.FromStatus(err)
}

func TestArchive_SaveAndRestore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		first, _ := c.WaitPrimary(0)
		leader := c.WaitLeader()
		other := c.Others(leader)[0]
		sessions := c.Client().Sessions(hastate.DefaultGroup)
		for i := range 40 {
			put(t, leader, fmt.Sprintf("s-%02d", i), fmt.Sprint("saved ", i))
		}
		archive := save(t, other)

		// What the backup says of the lease is not true any more.
		epoch := makePrimary(t, c, c.Others(first)[0])
		put(t, leader, "s-00", "changed")
		put(t, leader, "new", "after the backup")
		if _, err := sessions.Delete(within(t), &pb.DeleteRequest{Id: "s-01"}); err != nil {
			t.Fatal(err)
		}

		// Any flipped byte is found before anything is changed: one in each part.
		for _, at := range []int{0, 9, 40, len(archive) / 3, len(archive) / 2, len(archive) - 3} {
			bad := bytes.Clone(archive)
			bad[at] ^= 0x20
			if _, err := restore(t, other, bad); !errors.Is(err, hastate.ErrInvalid) {
				t.Fatalf("an archive with byte %d of %d flipped: %v", at, len(bad), err)
			}
		}
		if _, err := restore(t, other, archive[:len(archive)/2]); !errors.Is(err, hastate.ErrInvalid) {
			t.Fatalf("half an archive: %v", err)
		}
		if got, err := read(within(t), dial(t, other), "s-00"); err != nil || got != "changed" {
			t.Fatalf("after refused archives: %q, %v", got, err)
		}
		if p, again := c.WaitPrimary(0); again != epoch {
			t.Fatalf("refused archives moved the primary to %s", p.ID)
		}

		// The primary does not hear of the restore.
		held, before := c.WaitPrimary(0)
		rest := c.Others(held)
		makeLead(t, c, rest[0])
		c.expectLeaseLoss()
		c.Network.Isolate(raftID(held))
		reply, err := restore(t, rest[1], archive)
		if err != nil || reply.GetRecords() == 0 {
			t.Fatalf("restore: %v, %v", reply, err)
		}
		for id, want := range map[string]string{"s-00": "saved 0", "s-01": "saved 1", "s-39": "saved 39"} {
			if got, err := read(within(t), dial(t, rest[1]), id); err != nil || got != want {
				t.Fatalf("after the restore %s is %q, %v, want %q", id, got, err, want)
			}
		}
		_, err = sessions.Get(within(t), "new", pb.ReadLevel_READ_LEVEL_LINEARIZABLE)
		if !errors.Is(err, hastate.ErrNotFound) {
			t.Fatalf("what was written after the backup: %v", err)
		}
		// Who held the lease is waited out; the monitor sees that no two overlap.
		c.WaitPrimary(before, rest...)
		c.Network.Heal()
		c.WaitPrimary(before)
		c.WaitReady()
		// Writes go on; a node that was away gets there too.
		other.Crash()
		for i := range 10 {
			_, err := sessions.Put(within(t), &pb.PutRequest{Session: &pb.Session{Id: fmt.Sprint("later-", i)}})
			if err != nil && !errors.Is(err, hastate.ErrOutcomeUnknown) && !errors.Is(err, hastate.ErrClientExpired) {
				t.Fatal(err)
			}
		}
		other.Start()
		c.WaitLeader()
	})
}

// A backup that comes to a new cluster brings epochs and revisions above those that the
// lost one gave after it: model servers and clients remember them.
func TestArchive_ToANewCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lost := New(t, Options{Nodes: 1, Configure: eager})
		lost.WaitReady()
		put(t, lost.WaitLeader(), "s", "saved")
		archive := save(t, lost.WaitLeader())
		for i := range 30 {
			put(t, lost.WaitLeader(), "s", fmt.Sprint("after the backup ", i))
		}
		last, _ := lost.WaitLeader().Node().Machine().Applied()
		revision := lost.WaitLeader().Node().Machine().Revision()

		c := New(t, Options{Configure: func(c *node.Config) {
			eager(c)
			if c.NodeID == "n2" {
				c.LogStore = logstore.Segments
			}
		}})
		c.WaitReady()
		leader := c.WaitLeader()
		if _, err := restore(t, leader, archive); err != nil {
			t.Fatal(err)
		}
		if _, epoch := c.WaitPrimary(last); epoch <= last {
			t.Fatalf("epoch %d, the lost cluster may have given %d", epoch, last)
		}
		if got := c.WaitLeader().Node().Machine().Revision(); got <= revision {
			t.Fatalf("revision %d, the lost cluster was at %d", got, revision)
		}
		// The log goes on, is compacted, and is read again from the disk.
		writeUntilCompacted(t, c.WaitLeader(), last+snapshot.Leap)
		for _, m := range c.Members {
			m.Stop()
			m.Start()
		}
		c.WaitReady()
		if got, err := read(within(t), dial(t, c.WaitLeader()), "s"); err != nil || got != "saved" {
			t.Fatalf("after the restore: %q, %v", got, err)
		}
	})
}

// Of a cluster that was lost with its power one node comes back. What was written last is in its
// log, and not in its state.
func TestArchive_OfTheOnlySurvivor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lost := New(t, Options{NoInstances: true})
		leader := lost.WaitLeader()
		survivor := lost.Others(leader)[0]
		put(t, leader, "s", "v0")
		caughtUp(t, survivor, leader)
		survivor.Stop()
		folder := survivor.Config().DataDir
		older := folder + "-older"
		copyFolder(t, older, folder)
		survivor.Start()
		for i := range 5 {
			put(t, leader, "s", fmt.Sprint("acknowledged ", i))
		}
		caughtUp(t, survivor, leader)
		for _, m := range lost.Members {
			m.Crash()
		}
		for _, name := range []string{"state.db", "snapshots"} { // as if the end had come before the next flush
			path := filepath.Join(folder, name)
			if err := errors.Join(os.RemoveAll(path), os.Rename(filepath.Join(older, name), path)); err != nil {
				t.Fatal(err)
			}
		}
		survivor.Start()
		archive, err := rpc.SaveSnapshot(within(t), dial(t, survivor), pb.ReadLevel_READ_LEVEL_LOCAL)
		if err != nil {
			t.Fatal(err)
		}
		saved, err := io.ReadAll(archive)
		if err != nil {
			t.Fatal(err)
		}

		c := New(t, Options{NoInstances: true, Nodes: 1})
		leader = c.WaitLeader()
		if _, err := restore(t, leader, saved); err != nil {
			t.Fatal(err)
		}
		if got, err := read(within(t), dial(t, leader), "s"); err != nil || got != "acknowledged 4" {
			t.Errorf("after the restore: %q, %v", got, err)
		}
	})
}

// An archive that is whole, and whose state no node can take: Raft would end the leader, and the
// next one at the second try.
func TestArchive_ThatCannotBeRestored(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true})
		leader := c.WaitLeader()
		put(t, leader, "s", "saved")
		r, err := snapshot.NewReader(bytes.NewReader(save(t, leader)))
		if err != nil {
			t.Fatal(err)
		}
		state, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}
		clear(state[2*os.Getpagesize():]) // as good as one of a later version
		var bad bytes.Buffer
		if _, err := snapshot.WriteArchive(&bad, r.Header(), bytes.NewReader(state)); err != nil {
			t.Fatal(err)
		}
		_, err = restore(t, leader, bad.Bytes())
		if !errors.Is(err, hastate.ErrInvalid) || !strings.Contains(err.Error(), "nothing was changed") {
			t.Errorf("restore: %v", err)
		}
		if got, err := read(within(t), dial(t, leader), "s"); err != nil || got != "saved" {
			t.Errorf("after that: %q, %v", got, err)
		}
	})
}

// TestArchive_OneAtATime: restores share a file, so a second one must not begin while
// one is under way.
func TestArchive_OneAtATime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		leader := c.WaitLeader()
		put(t, leader, "s", "saved")
		archive := save(t, leader)
		put(t, leader, "s", "changed")
		first, err := pb.NewClusterServiceClient(dial(t, leader)).RestoreSnapshot(within(t))
		if err != nil {
			t.Fatal(err)
		}
		var reply pb.RestoreSnapshotResponse
		ended := make(chan error, 1)
		go func() { ended <- hastate.FromStatus(first.RecvMsg(&reply)) }()
		send := func(chunk []byte) {
			// RecvMsg says why.
			if err := first.Send(&pb.RestoreSnapshotRequest{Chunk: chunk}); err != nil && !errors.Is(err, io.EOF) {
				t.Fatal(err)
			}
		}
		send(archive[:len(archive)/2])
		// The second restore must wait for the first one's file. Sent earlier, it could start first
		// and get the other refused.
		wait.Until(t, Patience, func() error {
			for _, m := range c.Members {
				_, err := os.Stat(filepath.Join(m.Config().DataDir, datadir.UploadFile))
				if err == nil || len(ended) > 0 {
					return nil
				}
			}
			return errors.New("the first restore has not started")
		})
		_, second := tryRestore(t, leader, []byte("no archive"))
		send(archive[len(archive)/2:])
		if err := first.CloseSend(); err != nil {
			t.Fatal(err)
		}
		err = <-ended
		if !errors.Is(second, hastate.ErrPrecondition) {
			t.Fatalf("a second restore was not refused: %v", second)
		}
		if err != nil || reply.GetRecords() == 0 {
			t.Fatalf("the first restore: %v, %v", &reply, err)
		}
		if got, err := read(within(t), dial(t, leader), "s"); err != nil || got != "saved" {
			t.Fatalf("after the restore: %q, %v", got, err)
		}
	})
}

// TestSnapshot_LogIsBoundedInBytes: few and large entries do not fill the disk either, and
// who missed them gets there all the same.
func TestSnapshot_LogIsBoundedInBytes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const bound = 4 << 20
		c := New(t, Options{NoInstances: true, Configure: func(c *node.Config) { c.Snapshot.LogBytes = bound }})
		leader := c.WaitLeader()
		behind := c.Others(leader)[0]
		behind.Crash()
		value := strings.Repeat("v", 60<<10)
		for i := range 2 * bound / len(value) {
			put(t, leader, fmt.Sprint("s-", i), value)
		}
		wait.Until(t, Patience, func() error {
			first, err := leader.Node().FirstLogIndex()
			if err == nil && first < 10 {
				err = fmt.Errorf("the log still begins at %d", first)
			}
			return err
		})
		behind.Start()
		caughtUp(t, behind, leader)
		if snapshotsTo(c, behind) == 0 {
			t.Error("the follower caught up without a snapshot: nothing was compacted")
		}
	})
}

// TestRestart_GoesOnFromTheState: what the state file has is neither read nor applied again. No
// snapshot is due in so short a life.
func TestRestart_GoesOnFromTheState(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true})
		leader := c.WaitLeader()
		sessions := c.Client().Sessions(hastate.DefaultGroup)
		for range 30 {
			if _, err := sessions.Put(within(t), &pb.PutRequest{Session: &pb.Session{Id: "s"}}); err != nil {
				t.Fatal(err)
			}
		}
		victim := c.Others(leader)[0]
		if at := victim.Node().Raft().Stats()["last_snapshot_index"]; at != "0" {
			t.Fatalf("there is a snapshot at %s already", at)
		}
		caughtUp(t, victim, leader)
		applied, _ := victim.Node().Machine().Applied()
		victim.Stop() // The state file has all of it then.
		victim.Start()
		at, err := strconv.ParseUint(victim.Node().Raft().Stats()["last_snapshot_index"], 10, 64)
		if err != nil || at < applied {
			t.Errorf("raft begins at log entry %d, the state file has all up to %d: %v", at, applied, err)
		}
	})
}
