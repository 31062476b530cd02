// SPDX-License-Identifier: Apache-2.0

package evidence

import (
	"slices"
	"strings"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// AvoidedPrefix begins the reason of a READY server that gets requests only if no other can take
// them. Do not change it: the reason is in the instance's record, where other nodes read it.
const AvoidedPrefix = "avoided: "

// Avoided reports whether the reason of a READY server says that gates avoid it.
func Avoided(reason string) bool { return strings.HasPrefix(reason, AvoidedPrefix) }

// Serves reports whether a server with that state and reason can serve requests.
func Serves(state pb.InstanceState, reason string) bool {
	return state == pb.InstanceState_INSTANCE_STATE_READY && !Avoided(reason)
}

// OtherServes reports whether a group has a server besides that of the node self which can serve.
// records are the group's instances. inContact reports whether a node responds, because the record
// of a lost host stays as it was.
func OtherServes(records []*pb.Instance, self string, inContact func(node string) bool) bool {
	return slices.ContainsFunc(records, func(record *pb.Instance) bool {
		node := record.GetNodeId()
		return node != self && Serves(record.GetState(), record.GetReason()) && inContact(node)
	})
}
