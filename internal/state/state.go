// SPDX-License-Identifier: Apache-2.0

package state

import (
	"encoding/binary"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Table is one kind of record.
type Table uint8

// The tables. Their numbers are part of the state hash; their names are
// buckets of the state file.
const (
	TableSessions Table = iota
	TableGroups
	TableInstances
	TableHistory
	TableModels
	TableAliases
	TableMembers
	TableRollouts
	// TableCluster holds the settings and the audit trail. It is empty at feature level 1.
	TableCluster
	TableCount
)

// Store holds the records of a State. Records that were put are never changed
// afterwards, neither by the State nor by the Store.
type Store interface {
	// Get, Put and Delete are for all tables but the sessions. Get returns nil if there is no such
	// record.
	Get(t Table, key string) proto.Message
	Put(t Table, key string, rec proto.Message)
	Delete(t Table, key string)
	// FindSession does not read the session, which may be on disk: most writes need only its
	// revision (0 if there is none) and the revision that created it. ref is opaque and valid
	// during one command.
	FindSession(key string) (ref uint32, revision, created uint64)
	// ReadSession reads a session that exists.
	ReadSession(ref uint32) *pb.Session
	// SessionBytes is the SessionBytes of a session that exists. It does not read the session.
	SessionBytes(ref uint32) int
	// SetSession writes a session, or deletes one that exists if x is nil.
	SetSession(ref uint32, key string, x *pb.Session)
}

// Env is where a command stands in the log.
type Env struct {
	// Index of the entry.
	Index uint64
	// Wall clock of the leader, Unix milliseconds. Only ever copied into records.
	Wall int64
}

// Counts are the numbers that limits are about. They are a function of the
// records, kept so that a limit costs no scan.
type Counts struct {
	Tables [TableCount]int
	// Sessions has no entry for a group without any.
	Sessions map[string]int
	// Bytes is the SessionBytes of those sessions. It changes when a command has succeeded.
	Bytes map[string]int64
	// instances has none either.
	instances map[string]int
}

// NewCounts returns the counts of an empty state.
func NewCounts() Counts {
	return Counts{Sessions: map[string]int{}, Bytes: map[string]int64{}, instances: map[string]int{}}
}

// AddBytes counts d more bytes for the sessions of a group.
func (c *Counts) AddBytes(group string, d int64) {
	if d == 0 {
		return
	}
	if sum := c.Bytes[group] + d; sum != 0 {
		c.Bytes[group] = sum
	} else {
		delete(c.Bytes, group)
	}
}

// Add counts d more records with this key.
func (c *Counts) Add(t Table, key string, d int) {
	c.Tables[t] += d
	var each map[string]int
	switch t {
	case TableSessions:
		each = c.Sessions
	case TableInstances:
		each = c.instances
	default:
		return
	}
	group := firstPart(key)
	each[group] += d
	if each[group] == 0 {
		delete(each, group)
	}
}

// stamp is what a write has to know of the session that it replaces.
type stamp struct{ revision, created uint64 }

func stampOf(x *pb.Session) stamp { return stamp{x.GetRevision(), x.GetCreateRevision()} }

// slot is a record as one command sees it.
type slot struct {
	t   Table
	key string
	// ref and head are what the store's FindSession returned.
	ref  uint32
	head stamp
	// existed: kv has such a record.
	existed bool
	// after is the record, if read says that kv was asked for it or dirty that it was changed.
	after proto.Message
	read  bool
	dirty bool
}

func (sl *slot) exists() bool {
	if sl.dirty {
		return sl.after != nil
	}
	return sl.existed
}

type slotKey struct {
	t   Table
	key string
}

// State is the replicated state: the records in kv, and what is small enough to
// be kept beside it. It is changed by Apply alone. Changes of one command are
// staged in slots and reach kv only if the command succeeds.
type State struct {
	kv        Store
	ClusterID string
	// Revision is the number of changes of records so far.
	Revision uint64
	// Age is for how long leaders have measured, in milliseconds.
	Age    uint64
	Counts Counts
	// Settings is the record of that name in TableCluster; nil at feature level 1.
	Settings *pb.ClusterSettings

	Clients map[uint64]*Writer
	// ChangedClients have to be written by the next flush; one that is not in
	// Clients was removed.
	ChangedClients map[uint64]struct{}
	// AnsweredBytes is the size of all results kept for retries.
	AnsweredBytes int
	idlers        idlers

	// Events of the entry that is being applied, as far as they are not published.
	Events []Event
	// Pending is how many bytes of session values they have, at most.
	Pending int
	// Renewed: the entry renewed a lease, which makes no event.
	Renewed bool
	// Opened are the writers that the entry made.
	Opened []uint64
	// Forgotten are the writers that it removed.
	Forgotten []uint64
	// Aged: the entry moved the age.
	Aged bool
	// Leaped: the entry advanced the revision without events.
	Leaped bool

	// lastKey is what sessionKey has returned last.
	lastKey string

	slots []slot
	// slotIndex finds a slot when there are more than fewSlots.
	slotIndex    map[slotKey]int
	markRevision uint64
	markEvents   int
}

// New returns an empty state over a store.
func New(store Store) *State {
	return &State{
		kv:             store,
		Counts:         NewCounts(),
		Clients:        map[uint64]*Writer{},
		ChangedClients: map[uint64]struct{}{},
		slotIndex:      map[slotKey]int{},
	}
}

// fewSlots are looked through faster than a map.
const fewSlots = 8

// staged returns the slot of a record, nil if it has none.
func (s *State) staged(t Table, key string) *slot {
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
func (s *State) slot(t Table, key string) *slot {
	if sl := s.staged(t, key); sl != nil {
		return sl
	}
	sl := slot{t: t, key: key}
	if t == TableSessions {
		sl.ref, sl.head.revision, sl.head.created = s.kv.FindSession(key)
		sl.existed = sl.head.revision != 0
	} else {
		sl.after = s.kv.Get(t, key)
		sl.read = true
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

func (s *State) get(t Table, key string) proto.Message {
	sl := s.slot(t, key)
	if sl.existed && !sl.read && !sl.dirty {
		sl.after = s.kv.ReadSession(sl.ref)
		sl.read = true
	}
	return sl.after
}

func (s *State) put(t Table, key string, rec proto.Message) {
	sl := s.slot(t, key)
	if !sl.exists() {
		s.Counts.Add(t, key, 1)
	}
	sl.after = rec
	sl.dirty = true
}

func (s *State) del(t Table, key string) {
	sl := s.slot(t, key)
	if !sl.exists() {
		return
	}
	s.Counts.Add(t, key, -1)
	sl.after = nil
	sl.dirty = true
}

// begin starts a command.
func (s *State) begin() {
	s.markRevision = s.Revision
	s.markEvents = len(s.Events)
}

// commit makes the staged changes.
func (s *State) commit() {
	for i := range s.slots {
		sl := &s.slots[i]
		switch {
		case !sl.dirty:
		case sl.t == TableSessions:
			if x, exists := sl.after.(*pb.Session); exists || sl.existed {
				s.Counts.AddBytes(firstPart(sl.key), s.growth(sl))
				s.kv.SetSession(sl.ref, sl.key, x)
			}
		case sl.after != nil:
			s.kv.Put(sl.t, sl.key, sl.after)
		case sl.existed:
			s.kv.Delete(sl.t, sl.key)
		}
	}
	s.reset()
}

// discard forgets them.
func (s *State) discard() {
	for i := range s.slots {
		sl := &s.slots[i]
		switch exists := sl.exists(); {
		case exists && !sl.existed:
			s.Counts.Add(sl.t, sl.key, -1)
		case !exists && sl.existed:
			s.Counts.Add(sl.t, sl.key, 1)
		}
	}
	s.Revision = s.markRevision
	clear(s.Events[s.markEvents:])
	s.Events = s.Events[:s.markEvents]
	s.reset()
}

func (s *State) reset() {
	if len(s.slots) > fewSlots {
		clear(s.slotIndex)
	}
	clear(s.slots)
	s.slots = s.slots[:0]
}

// change takes the next revision for the change that ev describes.
func (s *State) change(e Env, ev Event) {
	ev.Revision = s.Revision
	ev.Index = e.Index
	s.Pending += len(ev.Session.GetSession().GetValue())
	s.Events = append(s.Events, ev)
}

// next is the revision of the change that is about to be made; each call must
// be followed by one call of change.
func (s *State) next() uint64 {
	s.Revision++
	return s.Revision
}

// head does not read the session.
func (s *State) head(group, id string) (h stamp, exists bool) {
	sl := s.slot(TableSessions, s.sessionKey(group, id))
	switch {
	case sl.dirty:
		x, exists := sl.after.(*pb.Session)
		return stampOf(x), exists
	case sl.existed:
		return sl.head, true
	}
	return stamp{}, false
}

func (s *State) session(group, id string) *pb.Session {
	r, _ := s.get(TableSessions, s.sessionKey(group, id)).(*pb.Session)
	return r
}

func (s *State) group(name string) *pb.Group {
	r, _ := s.get(TableGroups, name).(*pb.Group)
	return r
}

func (s *State) instance(group, node string) *pb.Instance {
	r, _ := s.get(TableInstances, PairKey(group, node)).(*pb.Instance)
	return r
}

func (s *State) transition(group string, number uint64) *pb.Transition {
	r, _ := s.get(TableHistory, NumberKey(group, number)).(*pb.Transition)
	return r
}

// PairKey is the key of a record that has two names. Names have no control
// characters, so keys order as pairs do.
func PairKey(a, b string) string { return a + "\x00" + b }

// sessionKey is PairKey for an operation, which needs the same one several times.
func (s *State) sessionKey(group, id string) string {
	k := s.lastKey
	n := len(group)
	if len(k) != n+1+len(id) || k[n+1:] != id || k[:n] != group || k[n] != 0 {
		s.lastKey = PairKey(group, id)
	}
	return s.lastKey
}

// firstPart is the first name of a PairKey.
func firstPart(key string) string {
	a, _, _ := strings.Cut(key, "\x00")
	return a
}

// NumberKey orders the records of one name by number.
func NumberKey(name string, n uint64) string {
	var b [8]byte
	binary.BigEndian.PutUint64(b[:], n)
	return name + "\x00" + string(b[:])
}

// clone copies a record so that the copy can be changed.
func clone[M proto.Message](m M) M {
	return proto.CloneOf(m)
}
