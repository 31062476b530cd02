// SPDX-License-Identifier: Apache-2.0

// Package usable reads from an instance's record whether its server can serve. Status, spares and
// the health checks share it, so that they agree.
package usable

import (
	"slices"
	"strings"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// These begin the reason of a READY server that gets balanced requests only if no other can take
// them. Do not change them: the reason is in the instance's record, where other nodes read it.
const (
	StalledPrefix = "stalled: "
	WrongPrefix   = "wrong answers: "
)

// Serves reports whether a server with that state and reason can serve requests.
func Serves(state pb.InstanceState, reason string) bool {
	avoided := strings.HasPrefix(reason, StalledPrefix) || strings.HasPrefix(reason, WrongPrefix)
	return state == pb.InstanceState_INSTANCE_STATE_READY && !avoided
}

// FirstRequest is in the reason of a server that is LOADING only because its first request is slow.
// Other nodes read it too.
const FirstRequest = "its first request has not finished"

// WarmsUp reports whether a server is out of service only until its first request ends. A client that
// called it directly would wait for that.
func WarmsUp(record *pb.Instance) bool {
	loading := record.GetState() == pb.InstanceState_INSTANCE_STATE_LOADING
	return loading && strings.Contains(record.GetReason(), FirstRequest)
}

// RestartingPrefix begins the reason of a server that has worked, and is starting again. Other nodes
// read it too. The reasons with which a reload or a rollout stops a server begin in the same way.
const RestartingPrefix = "restarting"

// Restarts reports whether a server's node expects it back from a restart.
func Restarts(record *pb.Instance) bool {
	ready := record.GetState() == pb.InstanceState_INSTANCE_STATE_READY
	return !ready && strings.HasPrefix(record.GetReason(), RestartingPrefix)
}

// Uncured ends the reason of a server that is still wrong after a restart.
const Uncured = ", also after a restart"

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
		reason := record.GetReason()

		suspended := state == pb.InstanceState_INSTANCE_STATE_WARM
		wrong := state == pb.InstanceState_INSTANCE_STATE_READY && strings.HasPrefix(reason, WrongPrefix)
		staysUp := wrong && (node > self || strings.HasSuffix(reason, Uncured))
		return node != self && (Serves(state, reason) || suspended || staysUp) && inContact(node)
	})
}
