// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reloader

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/process/child"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/rollout"
)

// neededVersions returns, by group, the required version that this node's server has and all its
// standbys have lost. Without that server, the group could have no primary.
func neededVersions(n *node.Node, o config.Options) map[string]string {
	needed := map[string]string{}
	for _, in := range o.Instances {
		name := cmp.Or(in.Group, hastate.DefaultGroup)
		group, _ := n.Machine().Group(name)
		last, _ := n.Machine().Rollout(name)
		required := group.GetDesiredModel()
		if in.Version != required.GetName()+":"+required.GetVersion() || len(rollout.Fit(group, last)) > 0 {
			continue
		}
		servers := n.Machine().Instances(name)
		anotherHasIt := slices.ContainsFunc(servers, func(other *pb.Instance) bool {
			return other.GetNodeId() != o.NodeID && other.GetModel().GetDigest() == required.GetDigest()
		})
		if group.GetHolder() == o.NodeID && len(servers) > 1 && !anotherHasIt {
			needed[name] = in.Version
		}
	}
	return needed
}

// checkNeededVersions refuses options that would leave a group without a possible primary.
func checkNeededVersions(o config.Options, needed map[string]string) error {
	for _, in := range o.Instances {
		group := cmp.Or(in.Group, hastate.DefaultGroup)
		version := needed[group]
		if version != "" && in.Version != "" && in.Version != version && !child.TakesModel(o.Child.Command) {
			return fmt.Errorf("group %s requires %s, which only this server still has, so %s would leave it without "+
				"a primary: change the version with 'hactl apply' or 'hactl rollout start'", group, version, in.Version)
		}
	}
	return nil
}
