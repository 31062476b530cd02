// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// settingsKey is the key of the settings in tableCluster.
	settingsKey = "settings"

	maxRevoked          = 1000
	maxRevokedTextBytes = 256
)

func featureLevel(c *pb.ClusterSettings) uint32 { return feature.Of(c.GetFeatureLevel()) }

func settingsRecord(c *pb.ClusterSettings) *pb.ClusterRecord {
	return &pb.ClusterRecord{Kind: &pb.ClusterRecord_Settings{Settings: c}}
}

// setSettings must be the last step of a command, because discard does not undo it.
func (s *state) setSettings(next *pb.ClusterSettings) *pb.Result {
	s.put(tableCluster, settingsKey, settingsRecord(next))
	s.settings = next
	return ok()
}

// updateSettings is setSettings with a modified copy of the current settings.
func (s *state) updateSettings(modify func(*pb.ClusterSettings)) *pb.Result {
	next := &pb.ClusterSettings{}
	if s.settings != nil {
		next = clone(s.settings)
	}
	modify(next)
	return s.setSettings(next)
}

func (s *state) raiseFeatureLevel(level uint32) *pb.Result {
	if level <= featureLevel(s.settings) {
		return ok()
	}
	return s.updateSettings(func(next *pb.ClusterSettings) { next.FeatureLevel = level })
}

// findRevoked returns the position that a certificate has, or would have, in the revocation list.
func findRevoked(c *pb.ClusterSettings, id string) (int, bool) {
	return slices.BinarySearchFunc(c.GetRevoked(), id, func(r *pb.RevokedCertificate, id string) int {
		return strings.Compare(r.GetId(), id)
	})
}

// withRevoked returns a copy of the settings in which these certificates are revoked too.
func withRevoked(c *pb.ClusterSettings, certs ...*pb.RevokedCertificate) *pb.ClusterSettings {
	c = clone(c)
	for _, cert := range certs {
		if at, found := findRevoked(c, cert.GetId()); !found {
			c.Revoked = slices.Insert(c.Revoked, at, cert)
		}
	}
	return c
}

func (s *state) revokeCertificate(e env, c *pb.RevokedCertificate) *pb.Result {
	if bad := firstBad(
		checkName("certificate id", c.GetId(), maxRevokedTextBytes),
		checkText("certificate name", c.GetName(), maxRevokedTextBytes),
		checkText("revoked_by", c.GetRevokedBy(), maxRevokedTextBytes)); bad != nil {
		return bad
	}
	if _, found := findRevoked(s.settings, c.GetId()); found {
		return ok()
	}
	if n := len(s.settings.GetRevoked()); n >= maxRevoked {
		return overLimit("revoked certificates", maxRevoked, uint64(n)+1)
	}
	return s.setSettings(withRevoked(s.settings, &pb.RevokedCertificate{
		Id: c.GetId(), Name: c.GetName(), RevokedBy: c.GetRevokedBy(), RevokedUnixMs: e.wall,
	}))
}

func (s *state) unrevokeCertificate(id string) *pb.Result {
	if bad := checkName("certificate id", id, maxRevokedTextBytes); bad != nil {
		return bad
	}
	at, found := findRevoked(s.settings, id)
	if !found {
		return notFound("revoked certificate %q", id)
	}
	return s.updateSettings(func(c *pb.ClusterSettings) { c.Revoked = slices.Delete(c.Revoked, at, at+1) })
}
