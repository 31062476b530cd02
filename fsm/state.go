// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"encoding/binary"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// table is one kind of record.
type table uint8

// The tables. Their numbers are part of the state hash; their names are
// buckets of the state file.
const (
	tableSessions table = iota
	tableGroups
	tableInstances
	tableHistory
	tableModels
	tableAliases
	tableMembers
	tableRollouts
	// tableCluster holds the settings and the audit trail. It is empty at feature level 1.
	tableCluster
	tableCount
)

// kv is what the state needs of its store. Records that were put are never
// changed afterwards, neither by the state nor by the store.
type kv interface {
	// get returns nil if there is no such record.
	get(t table, key string) proto.Message
	put(t table, key string, rec proto.Message)
	del(t table, key string)
	// session reads the session of an entry of the state's index; there is one.
	session(n uint32) *pb.Session
	// setSession writes it. nil deletes it.
	setSession(n uint32, key string, x *pb.Session)
}

// env is where a command stands in the log.
type env struct {
	// index of the entry.
	index uint64
	// wall clock of the leader, Unix milliseconds. Only ever copied into records.
	wall int64
}

// counts are the numbers that limits are about. They are a function of the
// records, kept so that a limit costs no scan.
type counts struct {
	tables [tableCount]int
	// sessions and instances have no entry for a group without any.
	sessions, instances map[string]int
}

func newCounts() counts { return counts{sessions: map[string]int{}, instances: map[string]int{}} }

func (c *counts) add(t table, key string, d int) {
	c.tables[t] += d
	var each map[string]int
	switch t {
	case tableSessions:
		each = c.sessions
	case tableInstances:
		each = c.instances
	default:
		return
	}
	group := firstPart(key)
	if each[group] += d; each[group] == 0 {
		delete(each, group)
	}
}

func headOf(x *pb.Session) head { return head{x.GetRevision(), x.GetCreateRevision()} }

// slot is a record as one command sees it.
type slot struct {
	t   table
	key string
	// n is the entry of a session in the index; 0 if there is none.
	n uint32
	// existed: kv has such a record.
	existed bool
	// after is the record, if read says that kv was asked for it or dirty that it was changed.
	after       proto.Message
	read, dirty bool
}

func (sl *slot) exists() bool {
	if sl.dirty {
		return sl.after != nil
	}
	return sl.existed
}

type slotKey struct {
	t   table
	key string
}

// state is the replicated state: the records in kv, and what is small enough to
// be kept beside it. It is changed by apply alone. Changes of one command are
// staged in slots and reach kv only if the command succeeds.
type state struct {
	kv        kv
	clusterID string
	// revision is the number of changes of records so far.
	revision uint64
	// age is for how long leaders have measured, in milliseconds.
	age    uint64
	counts counts
	// settings is the record of that name in tableCluster; nil at feature level 1.
	settings *pb.ClusterSettings
	// index has every session of kv. With it most writes need not read the one before,
	// which may be in the file alone.
	index *index

	clients map[uint64]*writer
	// changedClients have to be written by the next flush; one that is not in
	// clients was removed.
	changedClients map[uint64]struct{}
	// answeredBytes is the size of all results kept for retries.
	answeredBytes int
	idlers        idlers

	// events of the entry that is being applied, as far as they are not published.
	events []Event
	// pending is how many bytes of session values they have, at most.
	pending int
	// renewed: the entry renewed a lease, which makes no event.
	renewed bool
	// opened and forgotten are the writers that the entry made and removed.
	opened, forgotten []uint64
	// aged: the entry moved the age.
	aged bool

	// lastKey is what sessionKey has returned last.
	lastKey string

	slots []slot
	// slotIndex finds a slot when there are more than fewSlots.
	slotIndex    map[slotKey]int
	markRevision uint64
	markEvents   int
}

func newState(store kv) *state {
	return &state{
		kv:             store,
		counts:         newCounts(),
		index:          newIndex(),
		clients:        map[uint64]*writer{},
		changedClients: map[uint64]struct{}{},
		slotIndex:      map[slotKey]int{},
	}
}

// fewSlots are looked through faster than a map.
const fewSlots = 8

// staged returns the slot of a record, nil if it has none.
func (s *state) staged(t table, key string) *slot {
	if len(s.slots) > fewSlots {
		if i, ok := s.slotIndex[slotKey{t, key}]; ok {
			return &s.slots[i]
		}
		return nil
	}
	for i := range s.slots {
		if sl := &s.slots[i]; sl.t == t && sl.key == key {
			return sl
		}
	}
	return nil
}

// slot returns the place of a record among the staged ones. A session is not read for it.
func (s *state) slot(t table, key string) *slot {
	if sl := s.staged(t, key); sl != nil {
		return sl
	}
	sl := slot{t: t, key: key}
	if t == tableSessions {
		sl.n = s.index.find(key)
		sl.existed = sl.n != 0 && s.index.at(sl.n).revision != 0
	} else {
		sl.after, sl.read = s.kv.get(t, key), true
		sl.existed = sl.after != nil
	}
	s.slots = append(s.slots, sl)
	if len(s.slots) > fewSlots {
		for i := len(s.slotIndex); i < len(s.slots); i++ {
			s.slotIndex[slotKey{s.slots[i].t, s.slots[i].key}] = i
		}
	}
	return &s.slots[len(s.slots)-1]
}

func (s *state) get(t table, key string) proto.Message {
	sl := s.slot(t, key)
	if sl.existed && !sl.read && !sl.dirty {
		sl.after, sl.read = s.kv.session(sl.n), true
	}
	return sl.after
}

func (s *state) put(t table, key string, rec proto.Message) {
	sl := s.slot(t, key)
	if !sl.exists() {
		s.counts.add(t, key, 1)
	}
	sl.after, sl.dirty = rec, true
}

func (s *state) del(t table, key string) {
	sl := s.slot(t, key)
	if !sl.exists() {
		return
	}
	s.counts.add(t, key, -1)
	sl.after, sl.dirty = nil, true
}

// begin starts a command.
func (s *state) begin() {
	s.markRevision, s.markEvents = s.revision, len(s.events)
}

// commit makes the staged changes.
func (s *state) commit() {
	for i := range s.slots {
		sl := &s.slots[i]
		switch {
		case !sl.dirty:
		case sl.t == tableSessions:
			s.commitSession(sl)
		case sl.after != nil:
			s.kv.put(sl.t, sl.key, sl.after)
		case sl.existed:
			s.kv.del(sl.t, sl.key)
		}
	}
	s.reset()
}

func (s *state) commitSession(sl *slot) {
	x, exists := sl.after.(*pb.Session)
	switch {
	case exists:
		if sl.n == 0 {
			sl.n = s.index.add(sl.key)
		}
		s.index.set(sl.n, headOf(x), x.GetTtlMs() != 0)
	case sl.existed:
		s.index.unset(sl.n)
	default:
		return
	}
	s.kv.setSession(sl.n, sl.key, x)
}

// discard forgets them.
func (s *state) discard() {
	for i := range s.slots {
		sl := &s.slots[i]
		switch exists := sl.exists(); {
		case exists && !sl.existed:
			s.counts.add(sl.t, sl.key, -1)
		case !exists && sl.existed:
			s.counts.add(sl.t, sl.key, 1)
		}
	}
	s.revision = s.markRevision
	clear(s.events[s.markEvents:])
	s.events = s.events[:s.markEvents]
	s.reset()
}

func (s *state) reset() {
	if len(s.slots) > fewSlots {
		clear(s.slotIndex)
	}
	clear(s.slots)
	s.slots = s.slots[:0]
}

// change takes the next revision for the change that ev describes.
func (s *state) change(e env, ev Event) {
	ev.Revision, ev.Index = s.revision, e.index
	s.pending += len(ev.Session.GetSession().GetValue())
	s.events = append(s.events, ev)
}

// next is the revision of the change that is about to be made; each call must
// be followed by one call of change.
func (s *state) next() uint64 {
	s.revision++
	return s.revision
}

// head does not read the session.
func (s *state) head(group, id string) (h head, exists bool) {
	sl := s.slot(tableSessions, s.sessionKey(group, id))
	switch {
	case sl.dirty:
		x, exists := sl.after.(*pb.Session)
		return headOf(x), exists
	case sl.existed:
		return s.index.at(sl.n).head, true
	}
	return head{}, false
}

func (s *state) session(group, id string) *pb.Session {
	r, _ := s.get(tableSessions, s.sessionKey(group, id)).(*pb.Session)
	return r
}

func (s *state) group(name string) *pb.Group {
	r, _ := s.get(tableGroups, name).(*pb.Group)
	return r
}

func (s *state) instance(group, node string) *pb.Instance {
	r, _ := s.get(tableInstances, pairKey(group, node)).(*pb.Instance)
	return r
}

func (s *state) transition(group string, number uint64) *pb.Transition {
	r, _ := s.get(tableHistory, numberKey(group, number)).(*pb.Transition)
	return r
}

// pairKey is the key of a record that has two names. Names have no control
// characters, so keys order as pairs do.
func pairKey(a, b string) string { return a + "\x00" + b }

// sessionKey is pairKey for an operation, which needs the same one several times.
func (s *state) sessionKey(group, id string) string {
	k, n := s.lastKey, len(group)
	if len(k) != n+1+len(id) || k[n+1:] != id || k[:n] != group || k[n] != 0 {
		s.lastKey = pairKey(group, id)
	}
	return s.lastKey
}

// firstPart is the first name of a pairKey.
func firstPart(key string) string {
	a, _, _ := strings.Cut(key, "\x00")
	return a
}

// numberKey orders the records of one name by number.
func numberKey(name string, n uint64) string {
	var b [8]byte
	binary.BigEndian.PutUint64(b[:], n)
	return name + "\x00" + string(b[:])
}

// clone copies a record so that the copy can be changed.
func clone[M proto.Message](m M) M {
	c, ok := proto.Clone(m).(M)
	if !ok {
		panic("fsm: proto.Clone changed the type of a record")
	}
	return c
}
