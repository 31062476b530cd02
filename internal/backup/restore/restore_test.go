// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/consensus/raftnode"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/internal/storage/datadir"
	"github.com/hastate/hastate/internal/storage/purge"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/snapshot"
)

var quiet = slog.New(slog.DiscardHandler)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// archive is a backup of a cluster at a log index, whose one group is named "at" and that index's
// last digit.
func archive(t *testing.T, cluster string, index uint64, created time.Time, more ...*pb.Command) []byte {
	t.Helper()
	m, err := fsm.Open(fsm.Options{
		Path:   filepath.Join(t.TempDir(), "state.db"),
		Clock:  clock.Boot{},
		Logger: quiet,
		Halt:   func(err error) { t.Error(err) },
	})
	must(t, err)
	entry, err := proto.Marshal(&pb.Entry{Commands: append([]*pb.Command{
		{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{ClusterId: cluster}}},
		{Op: &pb.Command_ConfigureGroup{ConfigureGroup: &pb.ConfigureGroup{Group: "at" + string(rune('0'+index%10))}}},
	}, more...)})
	must(t, err)
	for _, r := range m.Apply(&raft.Log{Index: index, Term: 7, Data: entry}).([]*pb.Result) {
		if r.GetCode() != pb.ResultCode_RESULT_CODE_OK {
			t.Fatal(r)
		}
	}
	s, err := m.BeginStream()
	must(t, err)
	var b bytes.Buffer
	_, err = snapshot.WriteArchive(
		&b,
		snapshot.NewHeader(
			snapshot.Stream{Index: s.Index, Term: s.Term, Revision: s.Revision, Size: s.Size, ClusterID: cluster},
			true,
			created,
			"test",
		),
		s,
	)
	must(t, errors.Join(err, s.Close(), m.Close()))
	return b.Bytes()
}

func store(t *testing.T, files map[string][]byte) string {
	t.Helper()
	dir := t.TempDir()
	for name, content := range files {
		must(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}
	return dir
}

// founder is a node whose peers never respond, so it holds no election.
type founder struct {
	Restorer
	log   bytes.Buffer
	close func()
}

func newFounder(t *testing.T, dataDir, location string) *founder {
	t.Helper()
	dir, err := datadir.Open(datadir.Config{
		Path:   dataDir,
		NodeID: "n1",
		Clock:  clock.Boot{},
		Logger: quiet,
		Halt:   func(err error) { t.Error(err) },
	})
	must(t, err)
	n, err := raftnode.Open(raftnode.Config{
		NodeID:    "n1",
		Dir:       dir,
		Profile:   election.Wan,
		Snapshot:  raftnode.SnapshotPolicy{Interval: time.Hour, Threshold: 100, Trailing: 100, LogBytes: 1 << 30},
		Suspended: func() bool { return false },
		Clock:     clock.Boot{},
		Logger:    quiet,
	})
	must(t, err)
	f := &founder{close: sync.OnceFunc(func() { must(t, errors.Join(n.Close(), dir.Close())) })}
	f.Restorer = Restorer{
		Store:   backupstore.Config{Location: location},
		Dir:     dir,
		Deliver: n.Transport.Deliver,
		Logger:  slog.New(slog.NewTextHandler(&f.log, nil)),
	}
	t.Cleanup(f.close)
	return f
}

func (f *founder) restore(t *testing.T) error {
	t.Helper()
	voters := raft.Configuration{
		Servers: []raft.Server{{ID: "n1", Address: "n1"}, {ID: "n2", Address: "n2"}, {ID: "n3", Address: "n3"}},
	}
	_, err := f.Restore(
		t.Context(),
		&pb.InitCluster{ClusterId: "new", FeatureLevel: feature.Highest, EnforceRoles: true},
		voters,
		nil,
		func(string) {},
	)
	return err
}

// refuses checks that a restore fails for a reason and leaves no state. It makes the next attempt
// due.
func (f *founder) refuses(t *testing.T, reason string) {
	t.Helper()
	err := f.restore(t)
	if err == nil ||
		!strings.Contains(err.Error(), reason) ||
		!strings.Contains(err.Error(), "without --restore-from") {
		t.Errorf("got %v, want %q", err, reason)
	}
	if index, _ := f.Dir.State.Applied(); index != 0 {
		t.Errorf("the state is at index %d", index)
	}
	f.retryAt = time.Time{}
}

func (f *founder) has(t *testing.T, group string) *pb.Group {
	t.Helper()
	g, _ := f.Dir.State.Group(group)
	if g == nil || f.Dir.State.ClusterID() != "new" {
		t.Fatalf("cluster %q has no group %s", f.Dir.State.ClusterID(), group)
	}
	return g
}

func TestRestore_Choice(t *testing.T) {
	t.Parallel()
	now := time.Now()
	a1, a3 := archive(t, "a", 1, now.Add(-4*time.Hour)), archive(t, "a", 3, now.Add(-2*time.Hour))
	b2, b4 := archive(
		t, "b", snapshot.Leap+2, now.Add(-3*time.Hour),
	), archive(t, "b", snapshot.Leap+4, now.Add(-time.Hour))
	for name, tc := range map[string]struct {
		files                         map[string][]byte
		file, cluster, group, refusal string
		logged                        string
	}{
		"newest": {
			files: map[string][]byte{"z": a1, "y": a3, "README": []byte("our backups, one per day")},
			group: "at3",
		},
		"a wrong clock": {files: map[string][]byte{"z": archive(t, "a", 2, now), "y": a3}, group: "at3"},
		"corrupt newest": {
			files:  map[string][]byte{"z": a1, "y": a3[:len(a3)-1]},
			group:  "at1",
			logged: "skipping a corrupt backup",
		},
		"successor":               {files: map[string][]byte{"z": a1, "y": a3, "x": b4}, group: "at4"},
		"successor of the chosen": {files: map[string][]byte{"y": a3, "x": b4}, cluster: "a", group: "at4"},
		"empty start": {
			files:   map[string][]byte{"y": a3, "x": archive(t, "e", 5, now)},
			refusal: "choose one with --restore-cluster",
		},
		"corrupt successor": {files: map[string][]byte{"y": a3, "x": b4[:len(b4)-1]}, refusal: "no good backup"},
		"concurrent clusters": {
			files:   map[string][]byte{"y": a3, "w": b2, "x": b4},
			refusal: "choose one with --restore-cluster",
		},
		"chosen cluster": {files: map[string][]byte{"y": a3, "w": b2, "x": b4}, cluster: "a", group: "at3"},
		"unknown cluster": {
			files:   map[string][]byte{"y": a3},
			cluster: "b",
			refusal: `no backup of cluster "b"`,
		},
		"empty":   {refusal: "no good backup"},
		"missing": {file: "z", refusal: "no such file"},
		"file":    {files: map[string][]byte{"z": a1, "y": a3}, file: "z", group: "at1"},
		"file of another origin": {
			files:   map[string][]byte{"z": a1},
			file:    "z",
			cluster: "b",
			refusal: `is a backup of cluster "a"`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFounder(t, t.TempDir(), filepath.Join(store(t, tc.files), tc.file))
			f.ClusterID = tc.cluster
			if tc.refusal != "" {
				f.refuses(t, tc.refusal)
				return
			}
			must(t, f.restore(t))
			f.has(t, tc.group)
			if f.Dir.State.AuthEnforced() {
				t.Error("roles are enforced, unlike in the backup")
			}
			if !strings.Contains(f.log.String(), tc.logged) {
				t.Errorf("the log lacks %q:\n%s", tc.logged, &f.log)
			}
		})
	}
}

func TestRestore_WaitsForTheKey(t *testing.T) {
	t.Parallel()
	right, rightErr := age.GenerateX25519Identity()
	wrong, wrongErr := age.GenerateX25519Identity()
	must(t, errors.Join(rightErr, wrongErr))
	keys := store(t, map[string][]byte{"right": []byte(right.String()), "wrong": []byte(wrong.String())})
	dir := store(t, map[string][]byte{"older and plain": archive(t, "a", 1, time.Now())})
	s, err := backupstore.Open(backupstore.Config{Location: dir, Recipients: []string{right.Recipient().String()}})
	must(t, err)
	newest := archive(t, "a", 2, time.Now())
	_, err = s.Put(t.Context(), func(w io.Writer) error {
		_, err := w.Write(newest)
		return err
	}, "", nil)
	must(t, err)

	f := newFounder(t, t.TempDir(), dir)
	f.refuses(t, "set --backup-identity-file")
	f.Store.IdentityFile = filepath.Join(keys, "wrong")
	f.refuses(t, "another key")
	f.Store.IdentityFile, f.retryAt = filepath.Join(keys, "right"), time.Now().Add(time.Hour)
	if err := f.restore(t); !errors.Is(err, backupstore.ErrKey) {
		t.Errorf("before the next attempt is due: %v", err)
	}
	f.retryAt = time.Time{}
	must(t, f.restore(t))
	f.has(t, "at2")
}

func TestRestore_RestartBeforeTheFirstElection(t *testing.T) {
	t.Parallel()
	dataDir := t.TempDir()
	f := newFounder(t, dataDir, store(t, map[string][]byte{"a": archive(t, "a", 1, time.Now())}))
	must(t, f.restore(t))
	f.close()
	f = newFounder(t, dataDir, "")
	f.has(t, "at1")
	if voters, _ := f.Dir.State.Configuration(); !f.Dir.HadState || len(voters.Servers) != 3 {
		t.Errorf("had state: %v, voters: %v", f.Dir.HadState, voters)
	}
}

// An older backup is chosen, although a later cluster has written to the same store.
func TestRestore_LeapsPastEveryBackup(t *testing.T) {
	t.Parallel()
	const later = 5 * snapshot.Leap
	f := newFounder(t, t.TempDir(), store(t, map[string][]byte{
		"a": archive(t, "a", 1, time.Now().Add(-time.Hour)),
		"b": archive(t, "b", later, time.Now()),
	}))
	f.Ignore = "b"
	must(t, f.restore(t))
	const least = later + snapshot.Leap + 3600*1_000_000
	if g := f.has(t, "at1"); g.GetEpoch() < least || g.GetRevision() < least {
		t.Errorf("epoch %d and revision %d, want at least %d", g.GetEpoch(), g.GetRevision(), uint64(least))
	}
}

func TestRestore_KeepsRolesAndAudit(t *testing.T) {
	t.Parallel()
	f := newFounder(t, t.TempDir(), store(t, map[string][]byte{"a": archive(t, "a", 1, time.Now(),
		&pb.Command{Op: &pb.Command_RaiseFeatureLevel{RaiseFeatureLevel: &pb.RaiseFeatureLevel{Level: feature.Level2}}},
		&pb.Command{Op: &pb.Command_SetAuthEnforced{SetAuthEnforced: &pb.SetAuthEnforced{Enforced: true}}},
		&pb.Command{
			Op: &pb.Command_RevokeCertificate{
				RevokeCertificate: &pb.RevokeCertificate{Certificate: &pb.RevokedCertificate{Id: "stolen"}},
			},
		},
		&pb.Command{
			Op: &pb.Command_AppendAudit{AppendAudit: &pb.AppendAudit{Entries: []*pb.AuditEntry{{Who: "admin"}}}},
		},
	)}))
	f.refuses(t, "needs mutual TLS")
	f.MutualTLS = true
	must(t, f.restore(t))
	m := f.Dir.State
	audit, _ := m.Audit(fsm.AuditQuery{})
	if !m.AuthEnforced() ||
		!m.CertificateRevoked("stolen") ||
		len(audit) != 2 ||
		audit[0].GetAction() != "Startup/Restore" ||
		audit[0].GetNumber() != 2 {
		t.Errorf("enforced: %v, revoked: %v, audit trail: %v", m.AuthEnforced(), m.RevokedCertificates(), audit)
	}
}

func TestRestore_RepeatsTheRemovalsOfLaterBackups(t *testing.T) {
	t.Parallel()
	put := func(x *pb.Session) *pb.Command {
		op := &pb.SessionOp{Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: x}}}
		return &pb.Command{Op: &pb.Command_Sessions{Sessions: &pb.SessionOps{Ops: []*pb.SessionOp{op}}}}
	}
	user := func(id string) *pb.Command {
		return put(&pb.Session{Group: "g", Id: id, Labels: map[string]string{"user": id}})
	}
	now := time.Now()
	record := purge.NewRecords(now.UnixMilli(), "", [][]purge.Label{{{Key: "user", Value: "recorded"}}})[0]
	audited := &pb.AuditEntry{
		UnixMs:  now.UnixMilli(),
		Action:  "ErasureService/PurgeSessions",
		Target:  "selector=user=audited",
		Outcome: "OK",
	}
	dir := store(t, map[string][]byte{
		"named": archive(t, "a", 1, now.Add(-time.Hour), user("kept"), user("recorded"), user("audited")),
	})
	later := archive(t, "a", 2, now,
		&pb.Command{Op: &pb.Command_RaiseFeatureLevel{RaiseFeatureLevel: &pb.RaiseFeatureLevel{Level: feature.Level2}}},
		&pb.Command{Op: &pb.Command_RevokeCertificate{
			RevokeCertificate: &pb.RevokeCertificate{Certificate: &pb.RevokedCertificate{Id: "stolen"}},
		}},
		&pb.Command{Op: &pb.Command_AppendAudit{AppendAudit: &pb.AppendAudit{Entries: []*pb.AuditEntry{audited}}}},
		put(&pb.Session{Group: auth.FleetGroup, Id: record.ID(), Value: record.Encode()}),
	)
	f := newFounder(t, t.TempDir(), filepath.Join(dir, "named"))
	f.MutualTLS = true
	f.BackupTo = t.TempDir()
	s, err := backupstore.Open(backupstore.Config{Location: f.BackupTo})
	must(t, err)
	_, err = s.Put(t.Context(), func(w io.Writer) error {
		_, err := w.Write(later)
		return err
	}, "", nil)
	must(t, err)

	must(t, f.restore(t))
	m := f.Dir.State
	page, err := m.Sessions(fsm.SessionQuery{Group: "g"})
	if len(page.Sessions) != 1 || page.Sessions[0].GetId() != "kept" || m.EraseBefore() == 0 {
		t.Errorf("sessions: %v, %v; erased before %d", page.Sessions, err, m.EraseBefore())
	}
	if !m.CertificateRevoked("stolen") {
		t.Error("the revocation is undone")
	}
}

// Every later version must read testdata/level3, which hanode wrote: a cluster with one session,
// and its restored successor with two.
func TestLevel3Fixture(t *testing.T) {
	t.Parallel()
	f := newFounder(t, t.TempDir(), "testdata/level3")
	c, err := f.catalog(t.Context(), nil)
	must(t, err)
	s := c.backups()[0].Summary
	if s.GetSessions() != 2 || len(s.GetAncestors()) != 1 || s.GetAncestors()[0].GetIndex() != c.backups()[1].Index {
		t.Errorf("summary in the manifest: %v", s)
	}
	must(t, f.restore(t))
	if s := f.Dir.State.BackupSummary(); s.GetSessions() != 2 || len(s.GetAncestors()) != 2 {
		t.Errorf("restored: %v", s)
	}
}
