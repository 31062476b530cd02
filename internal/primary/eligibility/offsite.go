// SPDX-License-Identifier: Apache-2.0

package eligibility

import (
	"maps"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Cluster is the part of the replicated state that says where the nodes are.
type Cluster interface {
	FeatureLevel() uint32
	Configuration() (raft.Configuration, uint64)
	// Instances returns those of all groups if group is empty.
	Instances(group string) []*pb.Instance
}

// OffSite has the zone of each off-site replica, by node ID.
type OffSite map[string]string

// FindOffSite returns the replicas whose zone has no voter. A node is in the zones of its
// instances. At feature level 1 there are none, because a group could not allow their promotion.
func FindOffSite(c Cluster) OffSite {
	conf, _ := c.Configuration()
	if c.FeatureLevel() < feature.Level2 ||
		!slices.ContainsFunc(conf.Servers, func(s raft.Server) bool { return s.Suffrage != raft.Voter }) {
		return nil
	}
	votes := map[string]bool{}
	for _, s := range conf.Servers {
		votes[string(s.ID)] = s.Suffrage == raft.Voter
	}
	instances := c.Instances("")
	main := map[string]bool{}
	for _, in := range instances {
		if votes[in.GetNodeId()] {
			main[in.GetTags().GetZone()] = true
		}
	}
	found := OffSite{}
	for _, in := range instances {
		if voter, member := votes[in.GetNodeId()]; member && !voter {
			if zone := in.GetTags().GetZone(); zone != "" && !main[zone] {
				found[in.GetNodeId()] = zone
			}
		}
	}
	return found
}

// Has reports whether a node is an off-site replica.
func (o OffSite) Has(node string) bool { return o[node] != "" }

// In returns the nodes whose instances count as off-site in a group. That leaves out the current or
// last primary, and the preferred zone of a group that allows off-site failover. A group with no
// instance at the main site has none: it could never have a primary.
func (o OffSite) In(g *pb.Group, instances []*pb.Instance) OffSite {
	if len(o) == 0 || !slices.ContainsFunc(instances, func(in *pb.Instance) bool { return !o.Has(in.GetNodeId()) }) {
		return nil
	}
	in := maps.Clone(o)
	maps.DeleteFunc(in, func(node, zone string) bool {
		return node == election.LastHolder(g) ||
			g.GetPolicy().GetOffSiteFailover() && zone == g.GetPolicy().GetPreferredZone()
	})
	return in
}

// Mark sets Candidate.OffSite in place, and returns its argument.
func (o OffSite) Mark(candidates []election.Candidate) []election.Candidate {
	for i := range candidates {
		candidates[i].OffSite = o.Has(candidates[i].NodeID)
	}
	return candidates
}
