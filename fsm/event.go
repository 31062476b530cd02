// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/state"
)

// Event is one change of the replicated state: its Revision, the Index of its log entry, and the
// changed Group, Transition, Instance, Member, Model, Alias, Rollout or Session. Every revision has
// exactly one event.
type Event state.Event

// eventOverhead is what an event counts beside its records.
const eventOverhead = 128

// eventSize is about what the event keeps in memory.
func eventSize(e *state.Event) int {
	n := eventOverhead
	if s := e.Session.GetSession(); s != nil {
		n += len(s.GetValue()) + len(s.GetId()) + len(s.GetGroup()) + eventOverhead
		for k, v := range s.GetPointers() {
			n += len(k) + len(v)
		}
		for k, v := range s.GetLabels() {
			n += len(k) + len(v)
		}
		return n
	}
	return n + proto.Size(e.Group) + proto.Size(e.Transition) + proto.Size(e.Instance) + proto.Size(e.Model) +
		proto.Size(e.Rollout)
}

// wakes reports whether the event changes what Changed is about.
func wakes(e *state.Event) bool {
	return e.Group != nil || e.Instance != nil || e.Member != nil || e.Rollout != nil
}
