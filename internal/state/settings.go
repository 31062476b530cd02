// SPDX-License-Identifier: Apache-2.0

package state

import (
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// SettingsKey is the key of the settings in TableCluster.
	SettingsKey = "settings"

	maxRevoked          = 1000
	maxRevokedTextBytes = 256
)

// FeatureLevel is the level of a state with these settings, which may be nil.
func FeatureLevel(c *pb.ClusterSettings) uint32 { return feature.Of(c.GetFeatureLevel()) }

// SettingsRecord is the stored form of the settings.
func SettingsRecord(c *pb.ClusterSettings) *pb.ClusterRecord {
	return &pb.ClusterRecord{Kind: &pb.ClusterRecord_Settings{Settings: c}}
}

// setSettings must be the last step of a command, because discard does not undo it.
func (s *State) setSettings(next *pb.ClusterSettings) *pb.Result {
	s.put(TableCluster, SettingsKey, SettingsRecord(next))
	s.Settings = next
	return ok()
}

// updateSettings is setSettings with a modified copy of the current settings.
func (s *State) updateSettings(modify func(*pb.ClusterSettings)) *pb.Result {
	next := &pb.ClusterSettings{}
	if s.Settings != nil {
		next = clone(s.Settings)
	}
	modify(next)
	return s.setSettings(next)
}

func (s *State) raiseFeatureLevel(level uint32) *pb.Result {
	if level <= FeatureLevel(s.Settings) {
		return ok()
	}
	return s.updateSettings(func(next *pb.ClusterSettings) { next.FeatureLevel = level })
}

// FindRevoked returns the position that a certificate has, or would have, in the revocation list.
func FindRevoked(c *pb.ClusterSettings, id string) (int, bool) {
	return slices.BinarySearchFunc(c.GetRevoked(), id, func(r *pb.RevokedCertificate, id string) int {
		return strings.Compare(r.GetId(), id)
	})
}

// WithRevoked returns a copy of the settings in which these certificates are revoked too.
func WithRevoked(c *pb.ClusterSettings, certs ...*pb.RevokedCertificate) *pb.ClusterSettings {
	c = clone(c)
	for _, cert := range certs {
		if at, found := FindRevoked(c, cert.GetId()); !found {
			c.Revoked = slices.Insert(c.Revoked, at, cert)
		}
	}
	return c
}

func (s *State) revokeCertificate(e Env, c *pb.RevokedCertificate) *pb.Result {
	bad := firstBad(
		checkName("certificate id", c.GetId(), maxRevokedTextBytes),
		checkText("certificate name", c.GetName(), maxRevokedTextBytes),
		checkText("revoked_by", c.GetRevokedBy(), maxRevokedTextBytes))
	if bad != nil {
		return bad
	}
	if _, found := FindRevoked(s.Settings, c.GetId()); found {
		return ok()
	}
	if n := len(s.Settings.GetRevoked()); n >= maxRevoked {
		return overLimit("revoked certificates", maxRevoked, uint64(n)+1)
	}
	return s.setSettings(WithRevoked(s.Settings, &pb.RevokedCertificate{
		Id: c.GetId(), Name: c.GetName(), RevokedBy: c.GetRevokedBy(), RevokedUnixMs: e.Wall,
	}))
}

func (s *State) unrevokeCertificate(id string) *pb.Result {
	if bad := checkName("certificate id", id, maxRevokedTextBytes); bad != nil {
		return bad
	}
	at, found := FindRevoked(s.Settings, id)
	if !found {
		return notFound("revoked certificate %q", id)
	}
	return s.updateSettings(func(c *pb.ClusterSettings) { c.Revoked = slices.Delete(c.Revoked, at, at+1) })
}
