// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"path/filepath"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// shrinkDisk makes a member's small disk too small to hold tooMany sessions even once.
func shrinkDisk(t *testing.T, m *Member) {
	t.Helper()
	if err := unix.Mount("", filepath.Dir(m.Config().DataDir), "", unix.MS_REMOUNT, "size=48m"); err != nil {
		t.Fatal(err)
	}
}

func TestSpace_ReplicaStopsBeforeItsDiskIsFull(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, onSmallDisks(t, "small"))
		c.WaitPrimary(0)
		small := c.Join("small", true)
		c.WaitPrimary(0)
		shrinkDisk(t, small)
		putTooMany(t, c)

		waitForSpaceProblems(t, c, problem.DiskFull)
		rejoinsAfterDeletes(t, c, small)
	})
}

func TestSpace_VoterDoesNotFillItsDiskFromTheLog(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, onSmallDisks(t, "n3"))
		small := stopUnmeasured(c, "n3")
		shrinkDisk(t, small)
		putTooMany(t, c)

		small.Start()
		waitForSpaceProblems(t, c, problem.DiskFull)
		wantCanLose(t, c, 0)
		rejoinsAfterDeletes(t, c, small)
	})
}

// stopUnmeasured stops a voter, and begins a term whose leader has never measured its disk.
func stopUnmeasured(c *Cluster, id string) *Member {
	c.WaitPrimary(0)
	m := c.Member(id)
	m.Stop()
	leader := c.WaitLeader()
	leader.Stop()
	leader.Start()
	c.WaitLeader()
	return m
}

func TestSpace_RewritesResumeInAFullStore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, onSmallDisks(t, "n2"))
		c.WaitPrimary(0)
		sessions := c.Client().Sessions("")
		count := fillStore(t, sessions)

		// Without reclaiming, the earlier versions would end these long before.
		for range count / 8 {
			wait.Until(t, Patience, func() error { return putEight(t, sessions, 0) })
		}
	})
}
