// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/storage/datadir"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const smallDiskMiB, sessionBytes = 128, 50_000

// onSmallDisks gives these nodes a small file system each. Their data directory is inside it.
func onSmallDisks(t *testing.T, ids ...string) Options {
	t.Helper()
	disks := map[string]string{}
	for _, id := range ids {
		disk := t.TempDir()
		if err := unix.Mount("tmpfs", disk, "tmpfs", 0, fmt.Sprintf("size=%dm", smallDiskMiB)); err != nil {
			t.Skipf("cannot mount a small file system: %v", err)
		}
		t.Cleanup(func() {
			if err := unix.Unmount(disk, unix.MNT_DETACH); err != nil {
				t.Error(err)
			}
		})
		disks[id] = disk
	}
	return Options{Configure: func(c *node.Config) {
		c.LogStore = datadir.DefaultLogStore
		if disk, isSmall := disks[c.NodeID]; isSmall {
			c.DataDir = filepath.Join(disk, "data")
		}
	}}
}

// fillDisk takes the rest of a member's disk, as another program would.
func fillDisk(t *testing.T, m *Member) {
	t.Helper()
	path := filepath.Join(filepath.Dir(m.Config().DataDir), "weights")
	if err := os.WriteFile(path, make([]byte, smallDiskMiB<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("fill the disk: %v", err)
	}
}

// putEight writes the sessions from a number on.
func putEight(t *testing.T, sessions *client.Sessions, first int) error {
	t.Helper()
	var ops []*pb.SessionOp
	for i := range 8 {
		session := &pb.Session{Id: fmt.Sprint("s", first+i), Value: make([]byte, sessionBytes)}
		ops = append(ops, &pb.SessionOp{Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: session}}})
	}
	_, err := sessions.Batch(t.Context(), ops...)
	return err
}

func isStoreFull(err error) bool {
	limit, ok := errors.AsType[*hastate.LimitError](err)
	return ok && limit.Limit == hastate.LimitStoreBytes
}

// fillStore writes sessions until they are refused, and returns their number.
func fillStore(t *testing.T, sessions *client.Sessions) (count int) {
	t.Helper()
	for ; count*sessionBytes < smallDiskMiB<<20; count += 8 {
		if err := putEight(t, sessions, count); isStoreFull(err) {
			break
		} else if err != nil {
			t.Fatalf("after %d sessions: %v", count, err)
		}
	}
	if share := 100 * count * sessionBytes / (smallDiskMiB << 20); share < 20 || share > 36 {
		t.Fatalf("the sessions take %d%% of the disk, want about a third", share)
	}
	return count
}

func deleteSessions(t *testing.T, sessions *client.Sessions, count int) {
	t.Helper()
	for i := range count {
		if _, err := sessions.Delete(t.Context(), &pb.DeleteRequest{Id: fmt.Sprint("s", i)}); err != nil {
			t.Fatalf("delete session %d: %v", i, err)
		}
	}
}

// waitForSpaceProblems waits until status has exactly these of the codes about disk space.
func waitForSpaceProblems(t *testing.T, c *Cluster, want ...problem.Code) {
	t.Helper()
	service := pb.NewClusterServiceClient(dial(t, c.WaitLeader()))
	wait.Until(t, Patience, func() error {
		status, err := service.Status(within(t), &pb.StatusRequest{AskOthers: true})
		if err != nil {
			return err
		}
		for _, code := range []problem.Code{problem.StoreFull, problem.DiskLowSpace, problem.DiskFull} {
			hasCode := func(p *pb.Problem) bool { return p.GetCode() == string(code) }
			if slices.ContainsFunc(status.GetProblemDetails(), hasCode) != slices.Contains(want, code) {
				return fmt.Errorf("want %v, got %q", want, status.GetProblems())
			}
		}
		return nil
	})
}

func TestSpace_SessionsCannotEndFailover(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, onSmallDisks(t, "n1", "n2", "n3"))
		c.WaitReady()
		primary, epoch := c.WaitPrimary(0)
		sessions := c.Client().Sessions("")
		conversation := sessions.Conversation("c", client.ConversationOptions{})
		if _, err := conversation.Append(t.Context(), []byte("item")); err != nil {
			t.Fatal(err)
		}

		// A voter that has missed it all needs a snapshot, and has room for it.
		behind := c.Others(primary)[0]
		behind.Stop()
		count := fillStore(t, sessions)
		behind.Start()
		c.WaitPrimary(0)
		wait.Until(t, Patience, func() error {
			if got := behind.Node().Machine().SessionCount(); got < count {
				return fmt.Errorf("%s has %d of %d sessions", behind.ID, got, count)
			}
			return nil
		})
		if err := conversation.Clear(t.Context()); err != nil {
			t.Errorf("clear a conversation: %v", err)
		}

		primary.Crash()
		c.WaitPrimary(epoch)
		primary.Start()
		wait.Until(t, Patience, func() error {
			if err := putEight(t, sessions, count); !isStoreFull(err) {
				count += 8
				return fmt.Errorf("the write was not refused: %w", err)
			}
			return nil
		})
		waitForSpaceProblems(t, c, problem.StoreFull, problem.DiskLowSpace)

		deleteSessions(t, sessions, count/2)
		waitForSpaceProblems(t, c)
		if err := putEight(t, sessions, 0); err != nil {
			t.Errorf("after the deletes: %v", err)
		}
	})
}

func TestSpace_LogFollowsDisk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, onSmallDisks(t, "n1", "n2", "n3"))
		c.WaitPrimary(0)
		sessions := c.Client().Sessions("")
		for written := 0; written < smallDiskMiB<<20*5/4; written += 8 * sessionBytes {
			if err := putEight(t, sessions, 0); err != nil {
				t.Fatalf("after rewriting %d MB: %v", written/1e6, err)
			}
		}
		waitForSpaceProblems(t, c)
	})
}

func TestSpace_OnlyVotersLimitTheStore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, onSmallDisks(t, "small"))
		c.WaitPrimary(0)
		sessions := c.Client().Sessions("")
		c.Join("small", true)
		c.WaitPrimary(0)
		count := smallDiskMiB << 20 * 2 / 5 / sessionBytes
		for first := 0; first < count; first += 8 {
			if err := putEight(t, sessions, first); err != nil {
				t.Fatalf("beside a small replica: %v", err)
			}
		}
		waitForSpaceProblems(t, c, problem.DiskLowSpace)
	})
}

func TestSpace_SmallVoterLimitsTheStore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, onSmallDisks(t, "n2"))
		c.WaitPrimary(0)
		sessions := c.Client().Sessions("")
		count := fillStore(t, sessions)

		// Once another program has filled its disk, it is a failed host.
		fillDisk(t, c.Member("n2"))
		wait.Until(t, Patience, func() error { return putEight(t, sessions, count) })
		c.Member("n2").Crash()
	})
}

func TestSpace_AnotherProgramFillsAllDisks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, onSmallDisks(t, "n1", "n2", "n3"))
		c.WaitReady()
		primary, epoch := c.WaitPrimary(0)
		sessions := c.Client().Sessions("")
		if err := putEight(t, sessions, 0); err != nil {
			t.Fatal(err)
		}
		for _, m := range c.Members {
			fillDisk(t, m)
		}
		_ = retry.Sleep(t.Context(), 3*datadir.SpaceInterval+time.Second)
		if err := putEight(t, sessions, 0); !isStoreFull(err) {
			t.Errorf("an overwrite: %v", err)
		}

		// These take more log than there is space, so its files must be reused.
		remove := &pb.SessionOp{Op: &pb.SessionOp_Delete{Delete: &pb.DeleteRequest{Id: fmt.Sprintf("%0250d", 0)}}}
		for i := range 150 {
			if _, err := sessions.Batch(t.Context(), slices.Repeat([]*pb.SessionOp{remove}, 256)...); err != nil {
				t.Fatalf("batch %d of deletes: %v", i, err)
			}
		}
		deleteSessions(t, sessions, 8)
		primary.Crash()
		c.WaitPrimary(epoch)
	})
}
