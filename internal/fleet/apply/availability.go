// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"fmt"
	"slices"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/fleet/provision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// awaitSafeToStop waits until the fleet can do without a host's vote, and without some of its model
// servers. servers has the node IDs of those. With Force, it does not wait.
func (r *Run) awaitSafeToStop(ctx context.Context, h *host, servers []string) error {
	return r.awaitSafe(ctx, h, h.ID, servers)
}

// awaitSafeToInstall is awaitSafeToStop for new files. Those only reload the host's own node, which keeps
// its ports and comes back with its old files if the new ones fail. So its vote is hardly missed.
func (r *Run) awaitSafeToInstall(ctx context.Context, h *host, servers []string) error {
	// A node restarts to listen on another address.
	rebinds := (h.installed[provision.KeepalivedFile] == "") != (h.wanted[provision.KeepalivedFile] == "")
	if rebinds {
		return r.awaitSafeToStop(ctx, h, servers)
	}
	return r.awaitSafe(ctx, h, "", servers)
}

// awaitSafe takes the ID of the voter that stops, or "".
func (r *Run) awaitSafe(ctx context.Context, h *host, voter string, servers []string) error {
	if r.Force {
		return nil
	}
	// An install restarts the servers one at a time, but a host that leaves stops them together.
	together := !h.inFile()
	err := r.awaitStatus(ctx, recoveryTimeout, func(status *pb.StatusResponse) error {
		return checkSafeToStop(status, voter, r.headsOf(servers), together, r.cutOff...)
	})
	if err != nil {
		return Error{
			Cause: err,
			Advice: "run apply again when that is resumed, repaired or replaced in the file, " +
				"or add --force to accept an interruption",
		}
	}
	return nil
}

// checkSafeToStop returns an error if a failure elsewhere has made a host's vote, or one of its
// model servers, indispensable. servers has the node IDs of the servers that will stop, and
// together says whether they stop at the same time. What has no redundancy by design may always be
// stopped, because waiting would not help. cutOff has the nodes that no other host reaches.
func checkSafeToStop(
	status *pb.StatusResponse,
	hostID string,
	servers []string,
	together bool,
	cutOff ...string,
) error {
	if err := checkQuorumWithout(status, hostID); err != nil {
		return err
	}
	for _, group := range status.GetGroups() {
		ready, broken := serversOfGroup(status, group.GetName(), cutOff...)
		// Without a broken server, there is no failure to wait out. Without a ready one, there is
		// nothing to interrupt.
		if len(broken) == 0 || len(ready) == 0 {
			continue
		}
		anotherStays := slices.ContainsFunc(ready, func(id string) bool { return !slices.Contains(servers, id) })
		restartInTurn := len(ready) > 1 && !together
		if !anotherStays && !restartInTurn {
			return fmt.Errorf("%s is the last ready server of %s while %s is not ready",
				ready[len(ready)-1], group.GetName(), broken[0])
		}
	}
	return nil
}

// checkQuorumWithout returns an error if another voter is down, and the quorum needs this host.
func checkQuorumWithout(status *pb.StatusResponse, hostID string) error {
	// A host that does not vote now takes nothing from the quorum when it stops.
	stopping := findMember(status, hostID)
	if !isVoter(stopping) || !stopping.GetReachable() {
		return nil
	}

	voters := 0
	var down []string
	for _, member := range status.GetMembers() {
		if !isVoter(member) {
			continue
		}
		voters++
		if !member.GetReachable() && member.GetNodeId() != hostID {
			down = append(down, member.GetNodeId())
		}
	}
	remaining := voters - len(down) - 1
	if len(down) > 0 && remaining <= voters/2 {
		return fmt.Errorf("the quorum needs this host while %s is down", down[0])
	}
	return nil
}

// serversOfGroup returns the node IDs of the servers that can take a group's requests, and of its
// broken ones. A suspended server, such as an idle spare, is in neither list.
func serversOfGroup(status *pb.StatusResponse, group string, cutOff ...string) (ready, broken []string) {
	for _, server := range status.GetInstances() {
		if server.GetGroup() != group || adapter.Suspended(server) != "" {
			continue
		}
		id := server.GetNodeId()
		if takesRequests(status, server) && !slices.Contains(cutOff, id) {
			ready = append(ready, id)
		} else {
			broken = append(broken, id)
		}
	}
	return ready, broken
}
