// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"maps"
	"slices"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// sessionReader reads what one watch of sessions is to be told: the current sessions, if
// it begins without a revision, and then changes. One goroutine uses it.
type sessionReader struct {
	s *Services
	// query is for the next page of the current sessions, while listing.
	query   SessionQuery
	listing bool
	changes *subscription
	// began is the revision that changes begin after.
	began uint64
	// later are the changes of listed sessions that came before the listing was over, and
	// until they are told all others: the node does not keep its changes for that long.
	later backlog
	// listed are the sessions that were told as current at a revision that changes had not
	// reached, up to listedTo: older changes of them are past.
	listed   map[string]uint64
	listedTo uint64
	// tails is set if the watch wants only appended bytes.
	tails *tails
}

// readSessions begins what a request asks for. by is as for subscribe. streamTails counts the
// tails of all watches of the stream.
func (s *Services) readSessions(req *pb.WatchSessionsRequest, by *ear, streamTails *int) (*sessionReader, error) {
	group, err := groupName(req.GetGroup())
	if err = first(err, checkText("prefix", req.GetPrefix(), hastate.MaxSessionIDBytes)); err != nil {
		return nil, err
	}
	if req.GetKeysOnly() && req.GetAppends() {
		return nil, invalid("keys_only and appends are mutually exclusive")
	}
	if err := s.inTouch(); err != nil {
		return nil, err
	}
	r := &sessionReader{
		s: s, query: SessionQuery{Group: group, Prefix: req.GetPrefix(), Limit: maxPage, KeysOnly: req.GetKeysOnly()},
		began: req.GetAfterRevision(), listing: req.GetAfterRevision() == 0,
	}
	if req.GetAppends() {
		r.tails = &tails{byID: map[string]tail{}, total: streamTails}
	}
	if r.listing {
		r.began = s.cfg.State.Revision()
	}
	r.changes, err = s.hubs.subscribe(group, req.GetPrefix(), r.began, by)
	return r, err
}

func (r *sessionReader) close() {
	r.changes.close()
	r.tails.close()
}

// wantsWhole reports whether the watch is sent events as they are.
func (r *sessionReader) wantsWhole() bool { return !r.query.KeysOnly && r.tails == nil }

// sending returns the form of an event. It must be called once for each that is sent, in order.
func (r *sessionReader) sending(e *pb.SessionEvent) form {
	switch {
	case e.GetDeleted():
		return form{}
	case r.query.KeysOnly:
		return form{keysOnly: len(e.GetSession().GetValue()) > 0}
	}
	return r.tails.sending(e)
}

// late reports whether changes have to be kept for later.
func (r *sessionReader) late() bool { return r.listing || !r.later.empty() }

// keep takes up changes for later. Those of sessions that were not listed yet are dropped: the
// next page is read after them.
func (r *sessionReader) keep(notices []*notice) {
	r.tails.follow(notices)
	for _, n := range notices {
		id := n.event.GetSession().GetId()
		if (!r.listing || id <= r.query.After) && n.event.GetRevision() > r.listed[id] {
			r.later.add(n.event)
		}
	}
	r.forget()
}

// kept returns changes that were kept for later, in order of revision and about as many as room
// has bytes for. One whose session has changed since is left out: that change is still to come.
func (r *sessionReader) kept(room int64) ([]*pb.SessionEvent, error) {
	var events []*pb.SessionEvent
	for room > 0 {
		c, ok := r.later.take()
		if !ok {
			break
		}
		e := &pb.SessionEvent{
			Revision: c.revision,
			Deleted:  c.deleted,
			Expired:  c.expired,
			Session:  &pb.Session{Group: r.query.Group, Id: c.id},
		}
		if !c.deleted {
			now, ok, err := r.s.cfg.State.Session(r.query.Group, c.id)
			if err != nil {
				return nil, err
			}
			if !ok || now.GetRevision() != c.revision {
				continue
			}
			e.Session = now
		}
		events = append(events, e)
		room -= eventCost(e)
	}
	return events, nil
}

// page reads current sessions, about as many as room has bytes for, and one at least if
// there is one. It ends listing with the last of them. All changes that were seen must have been
// given to keep.
func (r *sessionReader) page(room int64) ([]*pb.SessionEvent, error) {
	sessions, next, err := r.s.page(r.query)
	if err != nil {
		return nil, err
	}
	events := make([]*pb.SessionEvent, 0, len(sessions))
	for i, one := range sessions {
		if room <= 0 && i > 0 {
			r.query.After = sessions[i-1].GetId()
			return events, nil
		}
		if one.GetRevision() > r.changes.seen {
			if r.listed == nil {
				r.listed = make(map[string]uint64)
			}
			r.listed[one.GetId()] = one.GetRevision()
			r.listedTo = max(r.listedTo, one.GetRevision())
		}
		e := &pb.SessionEvent{Revision: one.GetRevision(), Session: one}
		events = append(events, e)
		room -= eventCost(e)
	}
	r.query.After = next
	r.listing = next != ""
	if !r.listing {
		r.began = r.later.before(r.changes.seen)
	}
	return events, nil
}

// merge keeps the last change of each session, in order of revision.
func (r *sessionReader) merge(notices []*notice) []*pb.SessionEvent {
	r.tails.follow(notices)
	if len(notices) == 1 && len(r.listed) == 0 {
		return []*pb.SessionEvent{notices[0].event}
	}
	last := make(map[string]*pb.SessionEvent)
	for _, n := range notices {
		id := n.event.GetSession().GetId()
		if n.event.GetRevision() > r.listed[id] {
			last[id] = n.event
		}
	}
	return slices.SortedFunc(maps.Values(last), func(a, b *pb.SessionEvent) int {
		return cmp.Compare(a.GetRevision(), b.GetRevision())
	})
}

// forget drops what is known of listed sessions once all changes up to them are past.
func (r *sessionReader) forget() {
	if r.listed != nil && r.changes.seen >= r.listedTo {
		r.listed = nil
	}
}
