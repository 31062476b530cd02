// SPDX-License-Identifier: Apache-2.0

package diskguard

import (
	"cmp"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/storage/datadir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// State is the part of the state machine that tells what a command would replace.
type State interface {
	// StoredBytes is the encoded size of a session, or 0 if there is none.
	StoredBytes(group, id string) int
	Model(name, version string) (*pb.ModelVersion, bool)
}

// deleteCredit is what a deleted session frees beside its record. It lets a client replace a
// session with a marker, as it does to clear a long conversation.
const deleteCredit = 128

// allowedAt reports whether a command may enter the log while a disk lacks its reserve.
//
// Only sessions and model versions can fill a disk. All other records, such as the audit trail and
// the history, are small and limited in number, and failovers and repairs need them.
func allowedAt(level datadir.Level, cmd *pb.Command, state State) bool {
	switch op := cmd.GetOp().(type) {
	case *pb.Command_Sessions:
		growth, deletes := growthOf(op.Sessions.GetOps(), state)
		return growth <= 0 && (deletes || level == datadir.Short) || isOfFleet(op.Sessions.GetOps())
	case *pb.Command_RegisterModel:
		ref := op.RegisterModel.GetModel().GetRef()
		_, isRegistered := state.Model(ref.GetName(), ref.GetVersion())
		return isRegistered
	}
	return true
}

// isOfFleet reports whether a batch writes the lock or the revision of "hactl apply", which may be
// what gives a host more space. A batch has one group.
func isOfFleet(ops []*pb.SessionOp) bool {
	if len(ops) == 0 {
		return false
	}
	group := cmp.Or(ops[0].GetPut().GetSession().GetGroup(), ops[0].GetTouch().GetGroup())
	return group == auth.FleetGroup
}

// growthOf returns about how many bytes a batch adds to the sessions, and whether it has a delete.
func growthOf(ops []*pb.SessionOp, state State) (growth int, deletes bool) {
	// replaced returns the size of a stored session, once.
	seen := map[string]bool{}
	replaced := func(group, id string) int {
		if seen[id] {
			return 0
		}
		seen[id] = true
		return state.StoredBytes(group, id)
	}
	for _, op := range ops {
		switch op := op.GetOp().(type) {
		case *pb.SessionOp_Put:
			session := op.Put.GetSession()
			growth += proto.Size(session) - replaced(session.GetGroup(), session.GetId())
		case *pb.SessionOp_Append:
			growth += appendGrowth(op.Append, state)
		case *pb.SessionOp_Delete:
			deletes = true
			if size := replaced(op.Delete.GetGroup(), op.Delete.GetId()); size > 0 {
				growth -= size + deleteCredit
			}
		}
	}
	return growth, deletes
}

// appendGrowth is 0 for an append that only trims an existing session.
func appendGrowth(request *pb.AppendRequest, state State) int {
	onlyTrims := len(request.GetData()) == 0 && request.GetTrimBefore() > 0
	if onlyTrims && state.StoredBytes(request.GetGroup(), request.GetId()) > 0 {
		return 0
	}
	return proto.Size(request)
}
