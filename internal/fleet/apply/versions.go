// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/weights"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/primary/rollout"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// unnamedVersion names what a model ran before the file gave it a version, so that the first
// rollout has a way back.
const unnamedVersion = "unversioned"

// versionOf returns NAME:VERSION, or "" if the reference lacks either.
func versionOf(model *pb.ModelRef) string {
	if model.GetName() == "" || model.GetVersion() == "" {
		return ""
	}
	return model.GetName() + ":" + model.GetVersion()
}

// runningVersion returns the version that a server has loaded, or "".
func runningVersion(server *pb.Instance) string {
	if server.GetState() != pb.InstanceState_INSTANCE_STATE_READY {
		return ""
	}
	return versionOf(server.GetModel())
}

// versions returns the version of each model whose version the file owns. Ollama reports the tag
// and the digest of its model, whatever its node declares, so the key model has that job there.
func (r *Run) versions() map[string]string {
	versions := map[string]string{}
	for group, model := range r.Plan.Models {
		if model.Version != "" && model.Preset != "ollama" {
			versions[group] = model.Version
		}
	}
	return versions
}

// server is a model server that is installed on a host.
type server struct {
	provision.ServerConfig
	host *host
}

// installedServers returns the servers of a group on the running hosts that are not drained. A
// server across hosts is on that of its head.
func (r *Run) installedServers(group string) (servers []server) {
	for _, h := range r.allHosts() {
		for _, installed := range h.installed.ServerConfigs() {
			isDrained := h.drained() || slices.ContainsFunc(r.hostsOfRanks(installed.NodeID), (*host).drained)
			if installed.Group == group && installed.Head == "" && h.running() && !isDrained {
				servers = append(servers, server{installed, h})
			}
		}
	}
	return servers
}

// wanted returns the server as the file describes it.
func (s server) wanted() provision.ServerConfig { return s.host.wanted.ServerConfig(s.Dir) }

// stays reports whether the file still has the server.
func (s server) stays() bool { return s.wanted().Group == s.Group }

// currentVersion returns the version that a server runs, or would start with. For a server without
// one, that is target if its command stays, because the file then only gives it a name.
func (r *Run) currentVersion(s server, target string) string {
	switch {
	case s.FollowsGroup():
		required := versionOf(findGroup(r.status, s.Group).GetDesiredModel())
		return cmp.Or(runningVersion(findServer(r.status, s.Group, s.NodeID)), required, s.Version)
	case s.Version != "":
		return s.Version
	case s.StartsLike(s.host.wanted.Pinned(s.Dir, target).ServerConfig(s.Dir)):
		return target
	}
	name, _, _ := strings.Cut(target, ":")
	return name + ":" + unnamedVersion
}

// rolloutSteps returns a step for each model that has, or is about to get, another version than in
// the file.
func (r *Run) rolloutSteps(ctx context.Context) (steps []Step, err error) {
	versions := r.versions()
	for _, group := range slices.Sorted(maps.Keys(r.Plan.Models)) {
		var last *pb.Rollout
		if findGroup(r.status, group) != nil {
			progress, err := r.cluster.rollout(ctx, group)
			if err != nil {
				return nil, err
			}
			last = progress.GetRollout()
		}

		change := &versionChange{Run: r, group: group, target: versions[group]}
		if summary := change.plan(last); summary != "" {
			steps = append(steps, Step{Action: actionRollout, Target: group, Summary: summary, do: change.do})
		}
	}
	return steps, nil
}

// plan says what the change would do, or returns "" if none is needed. last is the group's newest
// rollout, or nil.
func (c *versionChange) plan(last *pb.Rollout) string {
	servers := c.installedServers(c.group)
	required := versionOf(findGroup(c.status, c.group).GetDesiredModel())
	if c.target == "" {
		// Servers that lose their version could no longer meet the requirement.
		hadVersion := c.recorded.Versions[c.group] != "" ||
			slices.ContainsFunc(servers, func(s server) bool { return s.Version != "" })
		if required != "" && hadVersion && c.Plan.Models[c.group].Version == "" {
			return "no longer require the version " + required
		}
		return ""
	}

	others := map[string]bool{required: true}
	for _, model := range rollout.Moving(last) {
		others[versionOf(model)] = true
	}
	for _, s := range servers {
		if has := c.currentVersion(s, c.target); s.stays() && has != c.target {
			others[has] = true
			c.rolledOut = append(c.rolledOut, s.NodeID)
		}
	}
	delete(others, "")
	delete(others, c.target)
	if len(others) == 0 {
		return ""
	}

	summary := fmt.Sprintf(
		"roll out %s in place of %s",
		c.target,
		strings.Join(slices.Sorted(maps.Keys(others)), " and "),
	)
	if len(servers) == 1 {
		return summary + ", which interrupts its only server"
	}
	return summary + ", one server at a time"
}

func (c cluster) rollout(ctx context.Context, group string) (*pb.GetRolloutResponse, error) {
	return call(ctx, c, pb.NewModelServiceClient, pb.ModelServiceClient.GetRollout, &pb.GetRolloutRequest{Group: group})
}

// register returns a version's reference, and registers it if that has not been done. hactl does
// not have the weights, so it is then known by its name alone.
func (r *Run) register(ctx context.Context, version string) (*pb.ModelRef, error) {
	name, number, _ := strings.Cut(version, ":")
	lookup := &pb.GetModelRequest{Name: name, Version: number}
	found, err := call(ctx, r.cluster, pb.NewModelServiceClient, pb.ModelServiceClient.GetModel, lookup)
	if !errors.Is(err, hastate.ErrNotFound) {
		return found.GetModel().GetRef(), err
	}
	ref := &pb.ModelRef{Name: name, Version: number, Digest: weights.NameDigest(name, number)}
	request := &pb.RegisterRequest{Model: &pb.ModelVersion{Ref: ref, CreatedBy: r.Operator}}
	_, err = call(ctx, r.cluster, pb.NewModelServiceClient, pb.ModelServiceClient.Register, request)
	return ref, err
}

// require sets the version that a group's primary must have. With nil, any will do.
func (c cluster) require(ctx context.Context, group string, model *pb.ModelRef) error {
	request := &pb.ConfigureRequest{Group: group, DesiredModel: model, ClearDesiredModel: model == nil}
	_, err := call(ctx, c, pb.NewGroupServiceClient, pb.GroupServiceClient.Configure, request)
	return err
}
