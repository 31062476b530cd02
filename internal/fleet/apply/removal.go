// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/security/pki"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// removalSteps returns the steps that remove nodes from the cluster, one for each host. lost is for
// nodes that are already gone, and leaving for hosts that have yet to be stopped.
func (r *Run) removalSteps() (lost, leaving []Step, err error) {
	// Collect the nodes to remove: those that have left the file, and those that have lost their
	// data.
	nodesByHost := r.nodesOfRemovedHosts()
	for _, h := range r.hosts {
		for _, id := range r.nodesWithoutData(h) {
			if !slices.Contains(nodesByHost[h.ID], id) {
				nodesByHost[h.ID] = append(nodesByHost[h.ID], id)
			}
		}
	}

	for _, hostID := range slices.Sorted(maps.Keys(nodesByHost)) {
		h := r.host(hostID)
		nodes := nodesByHost[hostID]
		anyAlive := slices.ContainsFunc(nodes, func(id string) bool {
			return findMember(r.status, id).GetReachable()
		})
		switch {
		case !h.inFile() && h.running():
			leaving = append(leaving, r.removeStep(h, nodes, "stop its nodes, and remove them from the cluster"))
		case anyAlive && h.inFile():
			// The host is back in the file, and its install removes these nodes.
		case anyAlive && !r.Force:
			// The cluster still hears from a node that this run cannot stop.
			why := cmp.Or(h.inspectErr, errors.New("systemd does not run it"))
			return nil, nil, Error{
				Cause:  fmt.Errorf("%s is to leave and is still running, but cannot be stopped: %w", h.Address, why),
				Advice: "nothing was done: fix ssh or turn the host off, or add --force",
			}
		default:
			lost = append(lost, r.removeStep(h, nodes, "its nodes are gone: remove them from the cluster"))
		}
	}
	return lost, leaving, nil
}

// nodesOfRemovedHosts returns, by host ID, the nodes that have left the file and may still be
// members. A removed host that has no such nodes but is still installed gets an empty list, so that
// it gets a step too.
func (r *Run) nodesOfRemovedHosts() map[string][]string {
	nodesByHost := map[string][]string{}
	for _, removed := range r.Plan.AllSteps().Leaving {
		h := r.host(removed.ID)
		for _, id := range removed.Nodes {
			// If the cluster has not responded, any node may be a member.
			mayBeMember := r.status == nil || findMember(r.status, id) != nil
			// A new host at the same address has nodes with the same IDs.
			reused := h.inFile() && slices.Contains(r.Plan.Nodes(removed.Host), id)
			if mayBeMember && !reused {
				nodesByHost[h.ID] = append(nodesByHost[h.ID], id)
			}
		}
		if nodesByHost[h.ID] == nil && !h.inFile() && h.isInstalled() {
			nodesByHost[h.ID] = []string{}
		}
	}
	return nodesByHost
}

// nodesWithoutData returns the members that were on a host which has come back empty. A member that
// has lost its data can only join as a new one, so it must be removed first.
func (r *Run) nodesWithoutData(h *host) (nodes []string) {
	if h.unreachable() || h.running() || h.hasClusterData() {
		return nil
	}
	for _, member := range r.status.GetMembers() {
		id := member.GetNodeId()
		address, _, _ := net.SplitHostPort(member.GetAddress())
		planned := slices.Contains(r.Plan.Nodes(h.Host), id)
		// The node of a server that has left the file is recognized by its address and its ID.
		formerServer := address == h.Address && strings.HasPrefix(id, h.ID+"-")
		if (planned || formerServer) && !member.GetReachable() {
			nodes = append(nodes, id)
		}
	}
	return nodes
}

// removeStep returns the step that removes these nodes from the cluster. It first uninstalls their
// host, if that has left the file and is still installed.
func (r *Run) removeStep(h *host, nodes []string, summary string) Step {
	step := Step{Action: actionRemove, Target: h.Address, Summary: summary}
	step.do = func(ctx context.Context) error {
		if !h.inFile() && h.isInstalled() {
			if err := r.uninstall(ctx, h, nodes); err != nil {
				return err
			}
		}
		for _, id := range nodes {
			if err := r.removeMember(ctx, id); err != nil {
				return err
			}
		}
		if !h.inFile() && h.unreachable() {
			r.report("warning: " + h.Address + " is off, so it keeps hastate: if it boots again, its model servers " +
				"start and take their GPUs, without getting requests. Remove the package there first")
		}
		return r.markDrained(ctx, h.ID, nil)
	}
	return step
}

// uninstall stops a host's nodes, and moves their data and configuration aside.
func (r *Run) uninstall(ctx context.Context, h *host, nodes []string) error {
	if h.running() && !r.Force {
		// Run all three checks, and report the first that fails.
		unreachableErr := r.checkReplacementsRun()
		// The wait also refreshes r.status for the check after it.
		availabilityErr := r.awaitSafeToStop(ctx, h, nodes)
		votersErr := r.checkVotersRemain(h)
		if err := cmp.Or(unreachableErr, availabilityErr, votersErr); err != nil {
			return err
		}
	}
	return h.change(ctx, r.report, removeScript, nil, fmt.Sprint("--force=", r.Force))
}

// checkVotersRemain refuses to remove one of three voters. "hanode install --remove" would refuse
// too, but only after it has stopped the host's servers.
func (r *Run) checkVotersRemain(h *host) error {
	if r.status.GetQuorum().GetVoters() == 3 && isVoter(findMember(r.status, h.ID)) {
		return Error{
			Cause:  errors.New("two voters would remain, so one failure would lose the quorum"),
			Advice: "add a host or a witness to the file, or add --force",
		}
	}
	return nil
}

func (r *Run) removeMember(ctx context.Context, id string) error {
	return r.retryFor(ctx, recoveryTimeout, func() error {
		request := &pb.RemoveMemberRequest{NodeId: id, Force: true}
		_, err := call(ctx, r.cluster, pb.NewClusterServiceClient, pb.ClusterServiceClient.RemoveMember, request)
		return ignoreNotFound(err)
	})
}

// cleanupSteps returns the steps that revoke the certificates of the removed hosts, and delete the
// groups of the removed models.
func (r *Run) cleanupSteps(ctx context.Context) (steps []Step, err error) {
	pending := r.Plan.AllSteps()

	var revoked *pb.ListRevokedResponse
	if len(pending.Leaving) > 0 && r.connected() {
		request := &pb.ListRevokedRequest{}
		revoked, err = call(ctx, r.cluster, pb.NewAuthServiceClient, pb.AuthServiceClient.ListRevoked, request)
		if err != nil {
			return nil, err
		}
	}
	for _, h := range pending.Leaving {
		paths := notYetRevoked(h.Certificates, revoked)
		if len(paths) == 0 {
			continue
		}
		steps = append(steps, Step{
			Action:  actionRevoke,
			Target:  h.Address,
			Summary: "revoke the old host's certificates",
			do:      func(ctx context.Context) error { return r.revoke(ctx, paths) },
		})
	}

	for _, name := range pending.DeadGroups {
		if !r.groupMayExist(name) {
			continue
		}
		steps = append(steps, Step{
			Action:  actionDelete,
			Target:  name,
			Summary: "delete the group of the removed model",
			do:      func(ctx context.Context) error { return r.deleteGroup(ctx, name) },
		})
	}
	return steps, nil
}

// notYetRevoked returns the paths of the certificates that are not among the revoked ones. A file
// that cannot be read counts as not revoked, because it may arrive at its path only when the
// directory is written.
func notYetRevoked(paths []string, revoked *pb.ListRevokedResponse) (remaining []string) {
	revokedIDs := map[string]bool{}
	for _, cert := range revoked.GetCertificates() {
		revokedIDs[cert.GetId()] = true
	}
	for _, path := range paths {
		if cert, err := pki.Read(path); err != nil || !revokedIDs[cert.ID] {
			remaining = append(remaining, path)
		}
	}
	return remaining
}

// groupMayExist reports whether the cluster has a group, or has not responded.
func (r *Run) groupMayExist(name string) bool {
	if r.status == nil {
		return true
	}
	return slices.ContainsFunc(r.status.GetGroups(), func(group *pb.Group) bool { return group.GetName() == name })
}

// revoke revokes the certificates in these files.
func (r *Run) revoke(ctx context.Context, paths []string) error {
	for _, path := range paths {
		cert, err := pki.Read(path)
		if errors.Is(err, fs.ErrNotExist) && !r.Force {
			return Error{
				Cause:  errors.New(path + " is missing, so that certificate would stay valid"),
				Advice: "put the file back, or add --force, and then end all old certificates with 'hactl lockout'",
			}
		}
		if errors.Is(err, fs.ErrNotExist) {
			r.report("warning: " + path + " is missing, so it cannot be revoked")
			continue
		}
		if err != nil {
			return err
		}
		// Retry, because the cluster may not have seen the new certificate of a member that has
		// replaced the old one at the same address.
		err = r.retryFor(ctx, recoveryTimeout, func() error {
			request := &pb.RevokeRequest{CertificateId: cert.ID, Name: cert.Name}
			_, err := call(ctx, r.cluster, pb.NewAuthServiceClient, pb.AuthServiceClient.Revoke, request)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// deleteGroup deletes a group, unless an application has stored sessions in it.
func (r *Run) deleteGroup(ctx context.Context, name string) error {
	firstKey := &pb.ListRequest{Group: name, PageSize: 1, KeysOnly: true}
	page, err := call(ctx, r.cluster, pb.NewSessionServiceClient, pb.SessionServiceClient.List, firstKey)
	if err != nil {
		return err
	}
	if len(page.GetSessions()) > 0 {
		r.report(fmt.Sprintf(
			"warning: group %s has sessions, so it stays: 'hactl group delete %[1]s --sessions' deletes both", name))
		return nil
	}

	// Retry until the group's last lease has expired.
	return r.retryFor(ctx, recoveryTimeout, func() error {
		request := &pb.DeleteGroupRequest{Group: name}
		_, err := call(ctx, r.cluster, pb.NewGroupServiceClient, pb.GroupServiceClient.DeleteGroup, request)
		return ignoreNotFound(err)
	})
}
