// SPDX-License-Identifier: Apache-2.0

package condition

import (
	"slices"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// This file reads from an instance's record whether its server can serve. Status, spares and
// the health checks share it, so that they agree.

// Serves reports whether a server with that state and code can serve requests.
func Serves(state pb.InstanceState, code Code) bool {
	return state == pb.InstanceState_INSTANCE_STATE_READY && !code.Ejects()
}

// WarmsUp reports whether a server is out of service only until its first request ends. A client that
// called it directly would wait for that.
func WarmsUp(record *pb.Instance) bool {
	loading := record.GetState() == pb.InstanceState_INSTANCE_STATE_LOADING
	return loading && Of(record) == WarmingUp
}

// Restarts reports whether a server's node expects it back from a restart.
func Restarts(record *pb.Instance) bool {
	ready := record.GetState() == pb.InstanceState_INSTANCE_STATE_READY
	return !ready && Of(record) == Restarting
}

// OtherServes reports whether a group has a server besides that of the node self which can serve,
// now or once it is woken. If servers are wrong together, one of them counts too, so that they are
// restarted in turn: one that has had its restart, or else the one with the highest node ID.
//
// records are the group's instances. inContact reports whether a node responds, because the record
// of a lost host stays as it was.
func OtherServes(records []*pb.Instance, self string, inContact func(node string) bool) bool {
	return slices.ContainsFunc(records, func(record *pb.Instance) bool {
		node := record.GetNodeId()
		state := record.GetState()
		code := Of(record)

		suspended := state == pb.InstanceState_INSTANCE_STATE_WARM
		ready := state == pb.InstanceState_INSTANCE_STATE_READY
		awaitsTurn := (code == WrongAnswers || code == Slow) && node > self
		staysUp := ready && (code == StillWrong || awaitsTurn)
		return node != self && (Serves(state, code) || suspended || staysUp) && inContact(node)
	})
}
