// SPDX-License-Identifier: Apache-2.0

package client

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// toldGroups are the groups that a watch was told of. After changes were missed a node tells the
// current state, which has no deletions; but each heartbeat names all groups that there are.
type toldGroups struct {
	// groups are as they were when told. One whose deletion was seen by a heartbeat is nil until
	// its event comes.
	groups map[string]*pb.Group
	// newest is up to which revision the watch was told. A node that is behind says the same, and
	// does not know all groups.
	newest uint64
}

// pass calls on with a message, and before a heartbeat with the deletions that it shows.
func (t *toldGroups) pass(resp *pb.WatchResponse, on func(*pb.WatchResponse) error) error {
	name := resp.GetGroup().GetName()
	before := t.newest
	t.newest = max(before, resp.GetRevision())
	switch {
	case resp.GetHeartbeat() && resp.GetRevision() > before:
		for _, gone := range t.vanished(resp) {
			if err := on(gone); err != nil {
				return err
			}
		}
	case resp.GetDeleted():
		g, there := t.groups[name]
		delete(t.groups, name)
		if there && g == nil {
			return nil // on knows
		}
	case name != "":
		t.groups[name] = resp.GetGroup()
	}
	return on(resp)
}

// vanished are the deletions that a heartbeat shows, as a node tells them.
func (t *toldGroups) vanished(beat *pb.WatchResponse) []*pb.WatchResponse {
	gone := maps.Clone(t.groups)
	for _, p := range beat.GetPrimaries() {
		delete(gone, p.GetGroup())
	}
	var out []*pb.WatchResponse
	for _, name := range slices.Sorted(maps.Keys(gone)) {
		if gone[name] == nil || beat.GetRevision() < gone[name].GetRevision() {
			continue // told already, or the node is behind and does not know it yet
		}
		t.groups[name] = nil
		last := proto.CloneOf(gone[name])
		last.Phase = pb.GroupPhase_GROUP_PHASE_VACANT
		last.Holder = ""
		last.Revision = beat.GetRevision()
		out = append(out, &pb.WatchResponse{
			Header: beat.GetHeader(), Revision: beat.GetRevision(), Group: last, Deleted: true,
			Primary: &pb.Primary{Group: name, Epoch: last.GetEpoch(), Phase: last.GetPhase()},
		})
	}
	return out
}
