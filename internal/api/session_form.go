// SPDX-License-Identifier: Apache-2.0

package api

import (
	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxTails bounds the sessions whose tails the watches of one stream remember together. A session
// that was forgotten is sent whole once more.
const maxTails = 1 << 16

// form says how much of a session's value an event carries. The zero form has all of it.
type form struct {
	keysOnly bool
	// appended is set if it has only the bytes from offset on.
	appended bool
	offset   uint64
}

// of returns an event in this form. It does not change the event, which all watches share.
func (f form) of(e *pb.SessionEvent) *pb.SessionEvent {
	switch whole := e.GetSession(); {
	case f.keysOnly:
		return &pb.SessionEvent{Revision: e.GetRevision(), Session: state.Remake(whole, nil)}
	case f.appended:
		return &pb.SessionEvent{
			Revision:   e.GetRevision(),
			Session:    fromOffset(whole, f.offset),
			Appended:   true,
			TrimBefore: whole.GetBaseOffset(),
		}
	}
	return e
}

// fromOffset returns a session without the bytes of its stream before an offset.
func fromOffset(x *pb.Session, offset uint64) *pb.Session {
	if offset <= x.GetBaseOffset() {
		return x
	}
	offset = min(offset, state.SessionEnd(x))
	rest := state.Remake(x, x.GetValue()[offset-x.GetBaseOffset():])
	rest.BaseOffset = offset
	rest.WrittenAgeMs = x.GetWrittenAgeMs()
	return rest
}

// tails remembers how much of each session one watch has sent. It assumes nothing of what an
// earlier stream has sent, because changes may have been merged there. A nil one is for a watch
// that wants whole values.
type tails struct {
	byID map[string]tail
	// total counts the tails of all watches of the stream.
	total *int
}

type tail struct {
	// end is the offset up to which the value was sent.
	end uint64
	// through is the revision up to which the session is known to have only grown since.
	through uint64
}

// follow takes note of changes, whether they will be sent or merged into later ones. It may be
// given the same ones again.
func (t *tails) follow(notices []*notice) {
	if t == nil {
		return
	}
	for _, n := range notices {
		id := n.event.GetSession().GetId()
		switch known, ok := t.byID[id]; {
		case !ok || n.event.GetRevision() <= known.through:
		case n.extends == known.through:
			t.byID[id] = tail{end: known.end, through: n.event.GetRevision()}
		default:
			t.forget(id)
		}
	}
}

// sending returns the form of an event that is about to be sent.
func (t *tails) sending(e *pb.SessionEvent) form {
	if t == nil {
		return form{}
	}
	x := e.GetSession()
	end := state.SessionEnd(x)
	known, ok := t.byID[x.GetId()]
	if ok && e.GetRevision() <= known.through && known.end >= x.GetBaseOffset() {
		t.byID[x.GetId()] = tail{end: end, through: known.through}
		return form{appended: true, offset: known.end}
	}
	if !ok {
		t.makeRoom()
		*t.total++
	}
	t.byID[x.GetId()] = tail{end: end, through: e.GetRevision()}
	return form{}
}

// makeRoom forgets an arbitrary session if the stream remembers too many.
func (t *tails) makeRoom() {
	if *t.total < maxTails {
		return
	}
	for id := range t.byID {
		t.forget(id)
		return
	}
}

func (t *tails) forget(id string) {
	delete(t.byID, id)
	*t.total--
}

// close gives the room back to the stream.
func (t *tails) close() {
	if t != nil {
		*t.total -= len(t.byID)
	}
}
