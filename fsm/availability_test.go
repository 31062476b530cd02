// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestAvailability_SurvivesRestartSnapshotAndRestore(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	m := open(t, quiet(path))
	must(t, m, initCluster("c"), raiseLevel(2), report("g", "n1"))
	backupHeader, backup := save(t, m)
	backupHeader.Backup, backupHeader.Index = true, 100
	var epoch uint64
	for range 2 {
		epoch = must(t, m, cmdGrant(&pb.Grant{
			Group:       "g",
			Holder:      "n1",
			IfEpoch:     epoch,
			IfLastRenew: lastRenewOf(m, "g"),
		})).GetEpoch()
		must(t, m, cmdServing("g", "n1", epoch, 0))
		must(t, m, renew("n1", renewal("g", epoch)))
	}
	flush(t, m)
	revision := m.Revision()
	must(t, m, renew("n1", renewal("g", epoch)))
	if m.Revision() != revision || !m.isIdle() {
		t.Error("a renewal has changed the revision, which backups go by, or needs an early flush")
	}
	spans, cursor := m.Availability("g")
	if len(spans) != 2 || cursor.GetSeenUnixMs()-cursor.GetSinceUnixMs() != 2000 {
		t.Fatalf("spans %v, cursor %v", spans, cursor)
	}
	check := func(when string, m *Machine) {
		if s, c := m.Availability("g"); len(s) != 2 || !proto.Equal(s[1], spans[1]) || !proto.Equal(c, cursor) {
			t.Errorf("after %s: spans %v, cursor %v", when, s, c)
		}
	}
	header, snapshot := save(t, m)
	closeMachine(t, m)
	m = open(t, quiet(path))
	defer closeMachine(t, m)
	check("a restart", m)
	follower := newMachine(t)
	if err := restore(follower, header, snapshot); err != nil {
		t.Fatal(err)
	}
	check("a snapshot", follower)
	if err := restore(m, backupHeader, backup); err != nil {
		t.Fatal(err)
	}
	check("restoring an older backup", m)
}

func lastRenewOf(m *Machine, group string) uint64 {
	g, _ := m.Group(group)
	return g.GetLastRenew()
}
