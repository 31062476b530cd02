// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"bytes"
	"errors"
	"math"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/state"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func level2Commands() []*pb.Command {
	return []*pb.Command{
		enforce(true), revokeCert("b"), revokeCert("a"), unrevokeCert("b"), audit(&pb.AuditEntry{Who: "ann"}),
		eraseDeleted(),
	}
}

func fileVersion(t *testing.T, path string) uint32 {
	t.Helper()
	found, err := inspectFile(path, math.MaxInt64)
	if err != nil {
		t.Fatal(err)
	}
	return found.meta.version
}

func fired(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

func TestLevel1_RefusesNewCommands(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	m := open(t, quiet(path))
	must(t, m, initCluster("c"), put("g", "s", "v"))
	before := hashOf(t, m)
	must(t, m, raiseLevel(0), raiseLevel(1))
	for _, cmd := range level2Commands() {
		err := m.CheckCommand(cmd)
		if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "hactl cluster upgrade") {
			t.Errorf("CheckCommand(%v) = %v", cmd, err)
		}
		want(t, apply(t, m, cmd), pb.ResultCode_RESULT_CODE_PRECONDITION)
	}
	if entries, _ := m.Audit(AuditQuery{}); len(entries) != 0 || m.FeatureLevel() != 1 || hashOf(t, m) != before {
		t.Error("the state changed")
	}
	closeMachine(t, m)
	if v := fileVersion(t, path); v != 7 {
		t.Errorf("format %d at level 1", v)
	}
}

func checkLevel2State(t *testing.T, m *Machine, eraseBefore uint64) {
	t.Helper()
	entries, _ := m.Audit(AuditQuery{})
	if m.FeatureLevel() != 2 || !m.AuthEnforced() || !m.CertificateRevoked("a") || m.CertificateRevoked("b") ||
		m.EraseBefore() != eraseBefore || len(entries) != 1 || entries[0].GetWho() != "ann" {
		t.Errorf("settings %v, audit trail %v", m.settings.Load(), entries)
	}
}

func TestLevel2_SurvivesRestartAndSnapshot(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	m := open(t, quiet(path))
	must(t, m, initCluster("c"), put("g", "s", "v"))
	flush(t, m)
	var index uint64
	for _, cmd := range append([]*pb.Command{raiseLevel(2)}, level2Commands()...) {
		if err := m.CheckCommand(cmd); err != nil {
			t.Fatal(err)
		}
		before, settings, changed := hashOf(t, m), m.SettingsChanged(), m.Changed()
		index = must(t, m, cmd).GetIndex()
		wake := cmd.GetAppendAudit() == nil
		if fired(settings) != wake || fired(changed) != wake || hashOf(t, m) == before || m.isIdle() {
			t.Errorf("%v: wrong notification, same hash, or flush deferred", cmd)
		}
	}
	must(t, m, raiseLevel(1))
	checkLevel2State(t, m, index)
	hash := hashOf(t, m)
	h, data := save(t, m)
	closeMachine(t, m)
	if v := fileVersion(t, path); v != 8 {
		t.Errorf("format %d at level 2", v)
	}
	restarted, follower := open(t, quiet(path)), newMachine(t)
	defer closeMachine(t, restarted)
	changed := follower.SettingsChanged()
	if err := restore(follower, h, data); err != nil || !fired(changed) {
		t.Fatalf("install the snapshot: %v, notified: %v", err, fired(changed))
	}
	for _, m := range []*Machine{restarted, follower} {
		checkLevel2State(t, m, index)
		if hashOf(t, m) != hash {
			t.Error("the hash differs")
		}
	}
}

func TestUnsupportedLevelHalts(t *testing.T) {
	found := initCluster("c")
	found.GetInitCluster().FeatureLevel = feature.Highest + 1
	for _, cmd := range []*pb.Command{raiseLevel(feature.Highest + 1), found} {
		var halted error
		o := quiet(filepath.Join(t.TempDir(), "state.db"))
		o.Halt = func(err error) { halted = err }
		m := open(t, o)
		m.Apply(logOf(t, 1, cmd))
		if state.CheckCommand(cmd) == nil || halted == nil || m.FeatureLevel() != 1 {
			t.Errorf("%v: halted with %v at level %d", cmd, halted, m.FeatureLevel())
		}
		_ = m.Close() // returns the cause of the halt
	}
}

func TestRestoreBackup_KeepsSettingsAndAudit(t *testing.T) {
	backup := func(cmds ...*pb.Command) (*pb.ArchiveHeader, []byte) {
		old := newMachine(t)
		must(t, old, append(cmds, put("g", "s", "backup"))...)
		h, data := save(t, old)
		h.Backup, h.Index = true, 100
		return h, data
	}
	for name, cmds := range map[string][]*pb.Command{
		"level 1": {initCluster("c")},
		"level 2": {
			initCluster("c"),
			raiseLevel(2),
			revokeCert("old"),
			audit(&pb.AuditEntry{}, &pb.AuditEntry{}),
		},
		"another cluster": {initCluster("other"), raiseLevel(2), revokeCert("old")},
	} {
		t.Run(name, func(t *testing.T) {
			h, data := backup(cmds...)
			level1 := newMachine(t)
			err := level1.Rehearse(bytes.NewReader(data), h)
			if errors.Is(err, hastate.ErrPrecondition) != (name != "level 1") {
				t.Errorf("rehearse at level 1: %v", err)
			}
			m := newMachine(t)
			must(t, m, initCluster("c"), raiseLevel(2))
			index := must(t, m, level2Commands()...).GetIndex()
			if err := errors.Join(m.Rehearse(bytes.NewReader(data), h), restore(m, h, data)); err != nil {
				t.Fatal(err)
			}
			checkLevel2State(t, m, index)
			_, found, _ := m.Session("g", "s")
			if !found || m.CertificateRevoked("old") != (name == "another cluster") {
				t.Errorf("session found: %v, revoked: %v", found, m.RevokedCertificates())
			}
		})
	}
}

func TestInitCluster_SetsLevelOnlyOnce(t *testing.T) {
	found := &pb.Command{
		Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{ClusterId: "c", FeatureLevel: 2, EnforceRoles: true}},
	}
	fresh, existing := newMachine(t), newMachine(t)
	if err := fresh.CheckCommand(found); err != nil {
		t.Fatal(err)
	}
	must(t, fresh, found)
	must(t, existing, initCluster("c"), found)
	if fresh.FeatureLevel() != 2 || !fresh.AuthEnforced() || existing.FeatureLevel() != 1 || existing.AuthEnforced() {
		t.Errorf("new cluster %v, existing cluster %v", fresh.settings.Load(), existing.settings.Load())
	}
}
