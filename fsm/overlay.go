// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"github.com/google/btree"
	bolt "go.etcd.io/bbolt"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	treeDegree = 32
	// changeOverhead is about what a change costs beside its record's bytes.
	changeOverhead = 200
)

// change is a record above the file. A nil rec says that it was deleted.
type change struct {
	rec  proto.Message
	size int
}

// changes are those of one table: written all the time, and read in order of their keys
// once, by the flush, unless somebody lists them meanwhile.
type changes struct {
	byKey map[string]change
	// ordering guards keys and fresh while byKey does not change.
	ordering sync.Mutex
	// keys of byKey, but for fresh ones, which ordered adds.
	keys  *btree.BTreeG[string]
	fresh []string
}

func newChanges() *changes {
	return &changes{byKey: map[string]change{}, keys: btree.NewG(treeDegree, cmp.Less[string])}
}

// ordered returns all keys. Nobody may write meanwhile, or before the caller is done.
func (c *changes) ordered() *btree.BTreeG[string] {
	c.ordering.Lock()
	defer c.ordering.Unlock()
	slices.Sort(c.fresh) // What is added in order is added faster.
	for _, key := range c.fresh {
		c.keys.ReplaceOrInsert(key)
	}
	c.fresh = nil
	return c.keys
}

// layer is one generation of changes: the active one takes them, a sealed one
// is being written to the file and never changes.
type layer struct {
	// tables are all but the sessions.
	tables   [state.TableCount]*changes
	sessions []sessionChange
	// side is that of entry.above; the other layer has the other one.
	side uint8
	// bytes is about what the layer holds in memory.
	bytes int
}

// sessionChange is a session above the file. A nil rec says that it was deleted.
type sessionChange struct {
	n   uint32 // of its entry in the index
	key string
	rec *pb.Session
}

func newLayer(side uint8) *layer {
	l := &layer{side: side}
	for t := range l.tables {
		l.tables[t] = newChanges()
	}
	return l
}

func (l *layer) set(t state.Table, key string, rec proto.Message) {
	c := l.tables[t]
	next := change{rec: rec, size: changeOverhead + len(key) + recordSize(rec)}
	old, replaced := c.byKey[key]
	if !replaced {
		c.fresh = append(c.fresh, key)
	}
	c.byKey[key] = next
	l.bytes += next.size - old.size
}

// setSession writes a session, whose entry in the index is e.
func (l *layer) setSession(e *entry, n uint32, key string, x *pb.Session) {
	next := sessionChange{n, key, x}
	if at := e.above[l.side]; at != 0 {
		l.bytes += next.size() - l.sessions[at-1].size()
		l.sessions[at-1] = next
		return
	}
	l.sessions = append(l.sessions, next)
	e.above[l.side] = uint32(len(l.sessions)) //nolint:gosec // limited by memory
	l.bytes += next.size()
}

// session is a session that the layer has, nil if it was deleted there.
func (l *layer) session(e *entry) (x *pb.Session, known bool) {
	at := e.above[l.side]
	if at == 0 {
		return nil, false
	}
	return l.sessions[at-1].rec, true
}

// size is about what a change holds in memory.
func (c *sessionChange) size() int {
	n := changeOverhead + len(c.key) + len(c.rec.GetValue())
	if len(c.rec.GetPointers())+len(c.rec.GetLabels()) > 0 { // else the rest is small, and proto.Size slow
		n += proto.Size(c.rec)
	}
	return n
}

// recordSize is about what a record holds in memory.
func recordSize(rec proto.Message) int {
	if rec == nil {
		return 0
	}
	return proto.Size(rec)
}

// copy is the layer as it is now; both may be used and changed afterwards.
// Nobody may use l meanwhile.
func (l *layer) copy() *layer {
	c := &layer{bytes: l.bytes, side: l.side, sessions: slices.Clone(l.sessions)}
	for t, from := range l.tables {
		c.tables[t] = &changes{byKey: maps.Clone(from.byKey), keys: from.keys.Clone(), fresh: slices.Clone(from.fresh)}
	}
	return c
}

// view is the merged state of layers over a file. With copied layers it is a
// snapshot; with live ones it is valid while the Machine's lock is held.
type view struct {
	// layers, newest first.
	layers []*layer
	tx     *bolt.Tx
	// index has the sessions, in order: a copy, if they are wanted.
	index *index
}

// sessions calls fn with the sessions from a key on, in order of key, until fn returns false.
// load reads the session.
func (v *view) sessions(from string, fn func(key string, load func() (*pb.Session, error)) bool) {
	v.index.order.ascend(v.index, from, func(n uint32) bool {
		key := v.index.key(n)
		return fn(key, func() (*pb.Session, error) {
			e := v.index.at(n)
			for _, l := range v.layers {
				if x, known := l.session(e); known {
					return x, nil
				}
			}
			return e.read(v.tx, key)
		})
	})
}

// ascend calls fn for the records of another table from a key on, in order of key,
// until fn returns false. load decodes the record.
func (v *view) ascend(t state.Table, from string, fn func(key string, load func() (proto.Message, error)) bool) {
	sources := make([]source, 0, len(v.layers)+1)
	for _, l := range v.layers {
		sources = append(sources, &layerSource{byKey: l.tables[t].byKey, keys: l.tables[t].ordered()})
	}
	if bucket := v.tx.Bucket(bucketNames[t]); bucket != nil || t != state.TableCluster {
		sources = append(sources, &fileSource{t: t, cursor: bucket.Cursor()})
	}
	for _, s := range sources {
		s.seek(from)
	}
	for {
		best := newestLowest(sources)
		if best == nil {
			return
		}
		key, _ := best.at()
		if !best.deleted() && !fn(key, best.load) {
			return
		}
		for _, s := range sources {
			if k, valid := s.at(); valid && k == key {
				s.next()
			}
		}
	}
}

// newestLowest is the first source that stands at the lowest key.
func newestLowest(sources []source) source {
	var best source
	var lowest string
	for _, s := range sources {
		if k, valid := s.at(); valid && (best == nil || k < lowest) {
			best, lowest = s, k
		}
	}
	return best
}

// source is one ordered part of a view.
type source interface {
	seek(from string)
	at() (key string, valid bool)
	next()
	deleted() bool
	load() (proto.Message, error)
}

type layerSource struct {
	byKey map[string]change
	keys  *btree.BTreeG[string]
	key   string
	valid bool
}

func (s *layerSource) seek(from string) {
	s.valid = false
	s.keys.AscendGreaterOrEqual(from, func(key string) bool {
		s.key = key
		s.valid = true
		return false
	})
}

func (s *layerSource) at() (string, bool) { return s.key, s.valid }

// next seeks the smallest key above the current one.
func (s *layerSource) next() { s.seek(s.key + "\x00") }

func (s *layerSource) deleted() bool { return s.byKey[s.key].rec == nil }

func (s *layerSource) load() (proto.Message, error) { return s.byKey[s.key].rec, nil }

// fileSource is a table of the file.
type fileSource struct {
	t      state.Table
	cursor *bolt.Cursor
	key    string
	value  []byte
	valid  bool
}

func (s *fileSource) set(k, v []byte) {
	s.key = string(k)
	s.value = v
	s.valid = k != nil
}

func (s *fileSource) seek(from string) { s.set(s.cursor.Seek([]byte(from))) }

func (s *fileSource) at() (string, bool) { return s.key, s.valid }

func (s *fileSource) next() { s.set(s.cursor.Next()) }

func (s *fileSource) deleted() bool { return false }

func (s *fileSource) load() (proto.Message, error) { return decodeStored(s.t, s.key, s.value) }
