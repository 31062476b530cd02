// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/gate/apikeys"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// putUser writes a session with the label user.
func putUser(t *testing.T, c *Cluster, id, user string) {
	t.Helper()
	session := &pb.Session{Id: id, Value: []byte("private-" + id), Labels: map[string]string{"user": user}}
	succeeds(t)(c.Client().Sessions(hastate.DefaultGroup).Put(within(t), &pb.PutRequest{Session: session}))
}

func purgeUser(t *testing.T, c *Cluster, user string) {
	t.Helper()
	request := &pb.PurgeSessionsRequest{Selector: []string{"user=" + user}}
	succeeds(t)(pb.NewErasureServiceClient(dial(t, c.WaitLeader())).PurgeSessions(within(t), request))
}

func wantSessionIDs(t *testing.T, c *Cluster, want ...string) {
	t.Helper()
	var got []string
	for session, err := range c.Client().Sessions(hastate.DefaultGroup).List(within(t), client.ListOptions{}) {
		succeeds(t)(nil, err)
		got = append(got, session.GetId())
	}
	if !slices.Equal(got, want) {
		t.Errorf("the sessions are %q, want %q", got, want)
	}
}

// wantErased checks that no member's state file has the value of a session.
func wantErased(t *testing.T, c *Cluster, id string) {
	t.Helper()
	wait.Elapse(30 * time.Second)
	for _, m := range c.Running() {
		file, err := os.ReadFile(filepath.Join(m.Config().DataDir, "state.db"))
		if err != nil || bytes.Contains(file, []byte("private-"+id)) {
			t.Errorf("%s has not erased %s: %v", m.ID, id, err)
		}
	}
}

func TestRestore_RepeatsLaterPurges(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true})
		c.WaitLeader()
		purgeUser(t, c, "returned")
		purgeUser(t, c, "twice")
		for _, user := range []string{"kept", "returned", "twice", "purged", "deleted"} {
			putUser(t, c, user, user)
		}
		archive := save(t, c.WaitLeader())

		// The last purge finds nothing, because its session is deleted and erased by then.
		succeeds(t)(c.Client().Sessions(hastate.DefaultGroup).Delete(within(t), &pb.DeleteRequest{Id: "deleted"}))
		for _, user := range []string{"twice", "purged", "deleted"} {
			purgeUser(t, c, user)
		}
		putUser(t, c, "purged-again", "purged")
		newer := save(t, c.WaitLeader())

		succeeds(t)(restore(t, c.WaitLeader(), archive))
		wantSessionIDs(t, c, "kept", "returned")
		wantErased(t, c, "purged")

		succeeds(t)(restore(t, c.WaitLeader(), newer))
		wantSessionIDs(t, c, "kept", "purged-again", "returned")
	})
}

func TestRestore_AfterATotalLossRepeatsWhatALaterBackupKnows(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lost := New(t, Options{NoInstances: true})
		lost.WaitLeader()
		putUser(t, lost, "kept", "7")
		putUser(t, lost, "purged", "42")
		archive := save(t, lost.WaitLeader())
		purgeUser(t, lost, "42")
		removed := &pb.PutRequest{Session: &pb.Session{Id: apikeys.RemovedID("stolen")}}
		succeeds(t)(lost.Client().Sessions(auth.FleetGroup).Put(within(t), removed))
		later := save(t, lost.WaitLeader())

		c := New(t, Options{NoInstances: true})
		succeeds(t)(restore(t, c.WaitLeader(), slices.Concat(archive, later)))
		wantSessionIDs(t, c, "kept")
		wantErased(t, c, "purged")

		// The cluster now knows both by itself.
		succeeds(t)(restore(t, c.WaitLeader(), archive))
		wantSessionIDs(t, c, "kept")
		m := c.WaitLeader().Node().Machine()
		if _, found, err := m.Session(auth.FleetGroup, apikeys.RemovedID("stolen")); !found {
			t.Errorf("the key is no longer removed: %v", err)
		}
	})
}

// The leader is cut off, so nothing but the restore itself can change its state.
func TestRestore_NeedsNoFurtherWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true})
		leader := c.WaitLeader()
		putUser(t, c, "kept", "7")
		putUser(t, c, "purged", "42")
		archive := save(t, leader)
		putUser(t, c, "undone", "8")
		purgeUser(t, c, "42")
		removed := &pb.PutRequest{Session: &pb.Session{Id: apikeys.RemovedID("stolen")}}
		succeeds(t)(c.Client().Sessions(auth.FleetGroup).Put(within(t), removed))

		c.Network.Isolate(raft.ServerID(leader.ID))
		if _, err := tryRestore(t, leader, archive); !errors.Is(err, hastate.ErrOutcomeUnknown) {
			t.Errorf("the restore returns %v", err)
		}
		m := leader.Node().Machine()
		page, err := m.Sessions(fsm.SessionQuery{Group: hastate.DefaultGroup})
		_, isRemoved, _ := m.Session(auth.FleetGroup, apikeys.RemovedID("stolen"))
		if len(page.Sessions) != 1 || page.Sessions[0].GetId() != "kept" || !isRemoved {
			t.Errorf("sessions: %v, %v; the key is removed: %v", page.Sessions, err, isRemoved)
		}
		leader.Crash()
	})
}
