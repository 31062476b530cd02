// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reloader

import (
	"cmp"
	"fmt"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/process/child"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/rollout"
)

// versionWarnings names the node's servers that have another version than their group requires.
func versionWarnings(n *node.Node, o config.Options) (warnings []string) {
	for _, in := range o.Instances {
		name := cmp.Or(in.Group, hastate.DefaultGroup)
		group, _ := n.Machine().Group(name)
		last, _ := n.Machine().Rollout(name)
		if warning := versionWarning(group, last, in.Version, o.Child.Command); warning != "" {
			warnings = append(warnings, warning)
		}
	}
	return warnings
}

// versionWarning returns "" unless a declared version keeps a server from becoming the primary.
func versionWarning(group *pb.Group, last *pb.Rollout, declared string, command []string) string {
	model := group.GetDesiredModel()
	if declared == "" || model.GetVersion() == "" || child.TakesModel(command) || len(rollout.Fit(group, last)) > 0 {
		return ""
	}
	required := model.GetName() + ":" + model.GetVersion()
	if declared == required {
		return ""
	}
	return fmt.Sprintf("group %[1]s requires %[2]s, but this server has %[3]s, and the model stops serving when no "+
		"server has %[2]s: run 'hactl group set %[1]s --model %[3]s', or change versions with 'hactl apply'",
		group.GetName(), required, declared)
}
