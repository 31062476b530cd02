// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"cmp"
	"slices"

	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const maxRevokedInSummary = 100

// BackupSummary describes the state for the header of a backup. It is nil below feature level 3.
func (m *Machine) BackupSummary() *pb.BackupSummary {
	if m.FeatureLevel() < feature.Level3 {
		return nil
	}
	s := &pb.BackupSummary{
		Sessions:   uint64(max(0, m.SessionCount())),
		Groups:     uint64(len(m.Groups())),
		Ancestors:  m.settings.Load().GetAncestors(),
		PurgeIndex: m.EraseBefore(),
	}
	revoked := m.RevokedCertificates()
	slices.SortStableFunc(revoked, func(a, b *pb.RevokedCertificate) int {
		return cmp.Compare(b.GetRevokedUnixMs(), a.GetRevokedUnixMs())
	})
	for _, c := range revoked[:min(len(revoked), maxRevokedInSummary)] {
		s.Revoked = append(s.Revoked, c.GetId())
	}
	return s
}
