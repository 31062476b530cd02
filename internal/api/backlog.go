// SPDX-License-Identifier: Apache-2.0

package api

import (
	"slices"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// backlog are changes that a watch is to be told later: the last one of each session, without
// its value. So it takes no more than the ids of the sessions, however long it lasts.
type backlog struct {
	// last is the revision of the last change, by the id of the session.
	last map[string]uint64
	// queue has the changes in order of revision. Those that last does not name are past.
	queue []laterChange
}

type laterChange struct {
	id       string
	revision uint64
	deleted  bool
	expired  bool
}

func (l *backlog) empty() bool { return len(l.last) == 0 }

// add takes up a change that is newer than all others.
func (l *backlog) add(e *pb.SessionEvent) {
	if l.last == nil {
		l.last = make(map[string]uint64)
	}
	c := laterChange{
		id:       e.GetSession().GetId(),
		revision: e.GetRevision(),
		deleted:  e.GetDeleted(),
		expired:  e.GetExpired(),
	}
	l.last[c.id] = c.revision
	l.queue = append(l.queue, c)
	if len(l.queue) > 2*len(l.last)+minBacklog {
		l.queue = slices.DeleteFunc(l.queue, func(c laterChange) bool { return l.last[c.id] != c.revision })
	}
}

// minBacklog is how many past changes are not worth the work to remove them.
const minBacklog = 64

// take returns the oldest change; false if there is none.
func (l *backlog) take() (laterChange, bool) {
	for i, c := range l.queue {
		if l.last[c.id] == c.revision {
			l.queue = l.queue[i+1:]
			delete(l.last, c.id)
			if l.empty() {
				*l = backlog{} // it may have been large, and a watch lasts
			}
			return c, true
		}
	}
	return laterChange{}, false
}

// before is the newest revision up to which none is missing; seen if there are none.
func (l *backlog) before(seen uint64) uint64 {
	if l.empty() {
		return seen
	}
	return l.queue[0].revision - 1
}
