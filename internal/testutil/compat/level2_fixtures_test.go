// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"errors"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/cluster/recovery"
	"github.com/hastate/hastate/internal/observe/availability"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// compareSecurity compares the role enforcement, the revocations and the audit trail, which may
// have grown.
func compareSecurity(t *testing.T, conn *grpc.ClientConn, dir string) {
	t.Helper()
	who, whoErr := pb.NewAuthServiceClient(conn).WhoAmI(t.Context(), &pb.WhoAmIRequest{})
	revoked, revokedErr := pb.NewAuthServiceClient(conn).ListRevoked(t.Context(), &pb.ListRevokedRequest{})
	want := expected[pb.ListAuditResponse](t, dir, "audit").GetEntries()
	trail, auditErr := pb.NewAuditServiceClient(conn).ListAudit(t.Context(), &pb.ListAuditRequest{
		Before: want[0].GetNumber() + 1,
	})
	if err := errors.Join(whoErr, revokedErr, auditErr); err != nil {
		t.Fatal(err)
	}
	if !who.GetEnforced() {
		t.Error("roles are no longer enforced")
	}
	compare(t, "revocations", revoked.GetCertificates(),
		expected[pb.ListRevokedResponse](t, dir, "revoked").GetCertificates())
	compare(t, "audit trail", trail.GetEntries(), want)
}

// This test runs no node and sets the clock, because a running cluster drops outages after 400
// days.
func TestFixture_RecoveryAndAvailability(t *testing.T) {
	t.Parallel()
	t.Run("v0.2.0", func(t *testing.T) { testRecoveryAndAvailability(t, "v0.2.0", feature.Level2) })
	t.Run("v0.3.0", func(t *testing.T) { testRecoveryAndAvailability(t, "v0.3.0", feature.Level3) })
	t.Run("v0.4.0", func(t *testing.T) { testRecoveryAndAvailability(t, "v0.4.0", feature.Level3) })
	t.Run("v0.5.0", func(t *testing.T) { testRecoveryAndAvailability(t, "v0.5.0", feature.Level3) })
	t.Run("v0.6.0", func(t *testing.T) { testRecoveryAndAvailability(t, "v0.6.0", feature.Level3) })
	t.Run("v0.7.0", func(t *testing.T) { testRecoveryAndAvailability(t, "v0.7.0", feature.Level4) })
	t.Run("v0.8.0", func(t *testing.T) { testRecoveryAndAvailability(t, "v0.8.0", feature.Level5) })
}

func testRecoveryAndAvailability(t *testing.T, release string, level uint32) {
	t.Helper()
	dir := unpack(t, release, "segments")
	state := openState(t, dir)
	if state.FeatureLevel() != level || state.EraseBefore() == 0 {
		t.Errorf("feature level %d, purge at index %d", state.FeatureLevel(), state.EraseBefore())
	}
	generation, err := recovery.OpenGeneration(filepath.Join(dir, "data", recovery.File))
	if err != nil || generation.Current() == 0 || generation.Removed() {
		t.Errorf("generation %d, removed %t, %v", generation.Current(), generation.Removed(), err)
	}
	got, want := reportAvailability(t, state, dir)
	compare(t, "outages", got.GetOutages(), want.GetOutages())
	compare(t, "causes", got.GetCauses(), want.GetCauses())
}

// A server of the pool could serve while the lease of the killed primary ran out.
func TestFixture_PoolAvailability(t *testing.T) {
	t.Parallel()
	for _, release := range releasesSince("v0.6.0") {
		t.Run(release, func(t *testing.T) { testPoolAvailability(t, release) })
	}
}

func testPoolAvailability(t *testing.T, release string) {
	t.Helper()
	dir := unpack(t, release, "pool")
	got, want := reportAvailability(t, openState(t, dir), dir)
	if want.GetPool().GetTotals().GetUnplannedDownMs() >= want.GetTotals().GetUnplannedDownMs() {
		t.Fatalf("the fixture has no covered outage: %v", want)
	}
	compare(t, "outages", got.GetOutages(), want.GetOutages())
	compare(t, "pool", []*pb.PoolAvailability{got.GetPool()}, []*pb.PoolAvailability{want.GetPool()})
}

// reportAvailability returns the reports of this version and of the release, for the same period.
func reportAvailability(t *testing.T, state *fsm.Machine, dir string) (got, want *pb.GetAvailabilityResponse) {
	t.Helper()
	want = expected[pb.GetAvailabilityResponse](t, dir, "availability")
	server := availability.Server{State: state, Now: func() time.Time { return time.UnixMilli(want.GetUntilUnixMs()) }}
	got, err := server.GetAvailability(t.Context(), &pb.GetAvailabilityRequest{
		Group:       "chat",
		SinceUnixMs: want.GetSinceUnixMs(),
		Level:       pb.ReadLevel_READ_LEVEL_LOCAL,
	})
	if err != nil {
		t.Fatal(err)
	}
	return got, want
}

func TestFixture_BackupStore(t *testing.T) {
	t.Parallel()
	for _, release := range sampleSince("v0.2.0") {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			testBackupStore(t, release)
		})
	}
}

func testBackupStore(t *testing.T, release string) {
	t.Helper()
	dir := unpack(t, release, "backups")
	location := filepath.Join(dir, "store")
	store, err := backupstore.Open(backupstore.Config{Location: location})
	if err != nil {
		t.Fatal(err)
	}
	list, err := store.List(t.Context(), "")
	if err != nil || len(list) != 2 || !list[0].Encrypted || list[1].Encrypted {
		t.Fatalf("want an encrypted backup and an older plain one: %+v, %v", list, err)
	}
	compare(t, "backups", []*pb.Backup{list[0].Proto(), list[1].Proto()},
		expected[pb.ListBackupsResponse](t, dir, "backups").GetBackups())
	for name, restore := range map[string]node.RestoreConfig{
		"encrypted": {From: location, IdentityFile: "testdata/backup.key"},
		"plain":     {From: filepath.Join(location, list[1].Name)},
	} {
		t.Run(name, func(t *testing.T) {
			conn := runNode(t, t.TempDir(), func(c *node.Config) {
				c.Restore, c.Certificates = restore, []*node.Certificate{nodeCertificate(t)}
			})
			compareContents(t, conn, dir)
			compareSecurity(t, conn, dir)
		})
	}
}

// nodeCertificate is needed to restore a backup that enforces roles.
func nodeCertificate(t *testing.T) *node.Certificate {
	t.Helper()
	dir := t.TempDir()
	_, initErr := pki.Init(dir, 2*time.Hour)
	_, issueErr := pki.Issue(dir, pki.Request{
		Name:     "n1",
		Role:     auth.Node,
		Hosts:    []string{"127.0.0.1"},
		ValidFor: time.Hour,
	})
	cert, err := node.OpenCertificate(
		node.CertificateFiles{Cert: dir + "/n1.pem", Key: dir + "/n1.key", CA: dir + "/ca.pem"},
		nil,
	)
	if err := errors.Join(initErr, issueErr, err); err != nil {
		t.Fatal(err)
	}
	return cert
}
