// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// findGroup returns the group with a name, or nil.
func findGroup(status *pb.StatusResponse, name string) *pb.Group {
	for _, group := range status.GetGroups() {
		if group.GetName() == name {
			return group
		}
	}
	return nil
}

// findServer returns a node's server in a group, or nil.
func findServer(status *pb.StatusResponse, group, nodeID string) *pb.Instance {
	for _, server := range status.GetInstances() {
		if server.GetGroup() == group && server.GetNodeId() == nodeID {
			return server
		}
	}
	return nil
}

// servingPrimary returns the server that serves a group as its primary, or nil.
func servingPrimary(status *pb.StatusResponse, group string) *pb.Instance {
	for _, primary := range status.GetPrimaries() {
		if primary.GetGroup() == group && primary.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING {
			return findServer(status, group, primary.GetNodeId())
		}
	}
	return nil
}

// takesRequests reports whether a server is ready, and is the primary or could become it.
func takesRequests(status *pb.StatusResponse, server *pb.Instance) bool {
	id := server.GetNodeId()
	if !findMember(status, id).GetReachable() || server.GetState() != pb.InstanceState_INSTANCE_STATE_READY {
		return false
	}
	if findGroup(status, server.GetGroup()).GetHolder() == id {
		return status.GetFailingPrimaries()[server.GetGroup()] == ""
	}
	for _, standbys := range status.GetStandbys() {
		for _, refusal := range standbys.GetIneligible() {
			// Waiting would not help with a standby that the operator has excluded.
			byDesign := refusal.GetOffSite() || server.GetTags().GetNoFailover()
			if standbys.GetGroup() == server.GetGroup() && refusal.GetNodeId() == id && !byDesign {
				return false
			}
		}
	}
	return true
}

// awaitServing returns an error unless these models serve what the file says.
func (r *Run) awaitServing(ctx context.Context, groups ...string) error {
	versions := r.versions()
	check := func(status *pb.StatusResponse) error {
		var errs []error
		for _, group := range groups {
			errs = append(errs, checkServing(status, group, versions[group]))
		}
		return errors.Join(errs...)
	}
	isLoading := func(server *pb.Instance) bool {
		loading := server.GetState() == pb.InstanceState_INSTANCE_STATE_LOADING || ranksAreLoading(r.status, server)
		return loading && slices.Contains(groups, server.GetGroup())
	}

	// A server that is loading gets as much time as in a rollout.
	deadline := time.Now().Add(r.stepTimeout())
	for {
		err := r.awaitStatus(ctx, recoveryTimeout, check)
		if err == nil || ctx.Err() != nil {
			return err
		}
		if !slices.ContainsFunc(r.status.GetInstances(), isLoading) || time.Now().After(deadline) {
			return Error{Cause: err, Advice: "see 'hactl status' and 'hactl logs MODEL', fix that, and run apply again"}
		}
	}
}

// checkServing returns an error unless a group has a working primary, and all its ready servers
// have this version. With "", any will do.
func checkServing(status *pb.StatusResponse, group, version string) error {
	var reasons []string
	for _, server := range status.GetInstances() {
		if server.GetGroup() != group {
			continue
		}
		has := runningVersion(server)
		if version != "" && has != "" && has != version && takesRequests(status, server) {
			return fmt.Errorf(
				"the model %s has %s on %s, but the file says %s",
				group,
				has,
				server.GetNodeId(),
				version,
			)
		}
		if server.GetReason() != "" {
			reasons = append(reasons, "\n  "+server.GetNodeId()+": "+server.GetReason())
		}
	}
	if servingPrimary(status, group) == nil {
		return fmt.Errorf("the model %s does not serve: it has no primary%s", group, strings.Join(reasons, ""))
	}
	if why := status.GetFailingPrimaries()[group]; why != "" {
		return fmt.Errorf("the model %s does not serve: %s", group, why)
	}
	return nil
}
