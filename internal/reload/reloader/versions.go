// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reloader

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/status/revision"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// versionMark precedes the version in the reply of Check.
const versionMark = "\nversion "

// FixedVersion returns the NAME:VERSION that a node's only server has whatever its group wants, or "".
func FixedVersion(o config.Options) string {
	if len(o.Instances) != 1 || child.TakesModel(o.Child.Command) {
		return ""
	}
	return o.Instances[0].Version
}

func groupOf(o config.Options) string {
	if o.Child.IsWorker() {
		return cmp.Or(o.Child.Head.Group, hastate.DefaultGroup)
	}
	return cmp.Or(o.Instances[0].Group, hastate.DefaultGroup)
}

func versionOf(model *pb.ModelRef) string { return model.GetName() + ":" + model.GetVersion() }

// checkVersionChange refuses to take the version that a group requires from its last server, because
// the group could have no primary afterward. next is the FixedVersion of the new configuration.
func checkVersionChange(n *node.Node, o config.Options, next string) error {
	if next == "" || len(o.Instances) != 1 {
		return nil
	}
	group, _ := n.Machine().Group(groupOf(o))
	last, _ := n.Machine().Rollout(groupOf(o))
	required := group.GetDesiredModel()
	if versionWarning(group, last, next, nil) == "" {
		return nil
	}
	var holders []string
	for _, in := range n.Machine().Instances(group.GetName()) {
		if in.GetState() == pb.InstanceState_INSTANCE_STATE_READY && in.GetModel().GetDigest() == required.GetDigest() {
			holders = append(holders, in.GetNodeId())
		}
	}
	if !slices.Equal(holders, []string{o.NodeID}) {
		return nil
	}
	return fmt.Errorf("this is the last server with %[2]s, which group %[1]s requires, so the model would stop "+
		"serving: first run 'hactl group set %[1]s --model %[3]s --force', or change versions with 'hactl apply'",
		group.GetName(), versionOf(required), next)
}

// relabelWarnings is for a reload that keeps the server running. next is the new FixedVersion.
func relabelWarnings(o config.Options, next string) []string {
	before := FixedVersion(o)
	if before == "" || next == "" || before == next || len(o.Child.Command) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("the version is now %s, but the command is the same, so the server that was started "+
		"as %s keeps running: restart the node to load other weights", next, before)}
}

// versionProblems has one if a fleet's files name another version than the server runs. A command with
// placeholders follows its group, so an install by hand does not change it.
func (r *Reloader) versionProblems(n *node.Node) []problem.Problem {
	o := r.options
	if r.server == nil || o.Child.IsWorker() || !o.InFleet() || !child.TakesModel(o.Child.Command) {
		return nil
	}
	group := groupOf(o)
	inFiles := o.Instances[0].Version
	state, _ := r.server.State()
	if state.Model == nil || versionOf(state.Model) == inFiles {
		return nil
	}

	// A rollout or an apply is about to remove the difference, or status compares with the applied file.
	last, _ := n.Machine().Rollout(group)
	lock, _, _ := n.Machine().Session(auth.FleetGroup, revision.LockSession)
	record, _, _ := n.Machine().Session(auth.FleetGroup, revision.Session)
	applied := revision.Parse(record.GetValue()).Versions[group]
	if rollout.Active(last) || lock != nil || applied == inFiles {
		return nil
	}
	differs := problem.New(problem.FleetVersionDiffers, problem.Subject{Group: group},
		"the files of group %s name the version %s, but its server runs %s", group, inFiles, versionOf(state.Model))
	return []problem.Problem{differs.Fix("run 'hactl apply', or 'hactl rollout start %s %s'", group, inFiles)}
}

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
	required := versionOf(model)
	if declared == required {
		return ""
	}
	return fmt.Sprintf("group %[1]s requires %[2]s, but this server has %[3]s, and the model stops serving when no "+
		"server has %[2]s: run 'hactl group set %[1]s --model %[3]s --force', or change versions with 'hactl apply'",
		group.GetName(), required, declared)
}
