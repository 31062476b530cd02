// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// minEventCost is what an event takes of a window at least: its reader keeps more than
	// its bytes.
	minEventCost = 256
	// idCost is about what the id of a watch takes in a message.
	idCost = 4
)

// eventCost is what an event takes of a window.
func eventCost(e *pb.SessionEvent) int64 { return int64(max(proto.Size(e), minEventCost)) }

// sharedBatch gathers what some watches of a stream are told in one message. A change is in
// it once, however many want it.
type sharedBatch struct {
	// current are current sessions, and where they end.
	current []*pb.SharedWatchNotice
	// changes are by the event, which all watches of a change have in common, and its form.
	changes map[formedEvent]*pb.SharedWatchNotice
	// reached are by the revision.
	reached map[uint64]*pb.SharedWatchNotice
	ended   []*pb.SharedWatchNotice
	size    int64
}

type formedEvent struct {
	event *pb.SessionEvent
	form  form
}

func newSharedBatch() *sharedBatch {
	return &sharedBatch{
		changes: make(map[formedEvent]*pb.SharedWatchNotice),
		reached: make(map[uint64]*pb.SharedWatchNotice),
	}
}

// full reports whether the rest is for the next message.
func (b *sharedBatch) full() bool { return b.size >= maxEventBytes }

// list tells a watch of a current session. It returns what that takes of its window.
func (b *sharedBatch) list(id uint64, e *pb.SessionEvent) int64 {
	cost := eventCost(e)
	b.current = append(b.current, &pb.SharedWatchNotice{Ids: []uint64{id}, Event: e, Bytes: uint64(cost)})
	b.size += cost
	return cost
}

// begin tells a watch that changes after a revision follow.
func (b *sharedBatch) begin(id, revision uint64) {
	b.current = append(b.current, &pb.SharedWatchNotice{Ids: []uint64{id}, Revision: revision})
	b.size += idCost
}

// change tells a watch of a change. It returns what that takes of its window.
func (b *sharedBatch) change(id uint64, e *pb.SessionEvent, f form) int64 {
	key := formedEvent{e, f}
	n := b.changes[key]
	if n == nil {
		sent := f.of(e)
		cost := eventCost(sent)
		n = &pb.SharedWatchNotice{Event: sent, Bytes: uint64(cost), Revision: e.GetRevision()}
		b.changes[key] = n
		b.size += cost
	}
	n.Ids = append(n.Ids, id)
	b.size += idCost
	return int64(n.GetBytes())
}

// reach tells a watch that it is complete up to a revision.
func (b *sharedBatch) reach(id, revision uint64) {
	n := b.reached[revision]
	if n == nil {
		n = &pb.SharedWatchNotice{Revision: revision}
		b.reached[revision] = n
	}
	n.Ids = append(n.Ids, id)
	b.size += idCost
}

// end tells a watch why it has ended.
func (b *sharedBatch) end(id uint64, why error) {
	code, message, details := describe(why)
	b.ended = append(b.ended, &pb.SharedWatchNotice{Ids: []uint64{id}, Code: code, Message: message, Details: details})
	b.size += minEventCost
}

// notices are all that was told, in an order that is right for each of the watches: one may
// have been told of a change before another one was told of an older change.
func (b *sharedBatch) notices() []*pb.SharedWatchNotice {
	later := slices.AppendSeq(make([]*pb.SharedWatchNotice, 0, len(b.changes)+len(b.reached)), maps.Values(b.changes))
	later = slices.AppendSeq(later, maps.Values(b.reached))
	slices.SortFunc(later, func(x, y *pb.SharedWatchNotice) int {
		return cmp.Compare(x.GetRevision(), y.GetRevision())
	})
	return slices.Concat(b.current, later, b.ended)
}
