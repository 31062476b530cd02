// SPDX-License-Identifier: Apache-2.0

package fsm

import "fmt"

// foundSession is a record of the file. One that deletes has no head.
type foundSession struct {
	head
	place
	name nameRef
	hash uint32
	// group is its number among those of all records.
	group  uint32
	mortal bool
}

// foundSessions are the records of a file, in the order in which they were written, for an index that
// is empty. To look each up in an index of a million would wait for the memory each time: so
// they are sorted into its shards first.
type foundSessions struct {
	index  *index
	shards [shards][]foundSession
	// groups are numbered as they come up. counted is how many sessions each has.
	groups  map[string]uint32
	counted []int
	// last is the group that was looked for last, with its number.
	last  string
	lastN uint32
}

// expect makes room for about so many records.
func (a *foundSessions) expect(records uint64) {
	each := int(min(records, maxForeseen)/shards) * 9 / 8 //nolint:gosec // limited
	all := make([]foundSession, each*shards)
	inLargePages(all)
	for i := range a.shards {
		a.shards[i] = all[i*each : i*each : (i+1)*each]
	}
}

// maxForeseen bounds the room that is made for sessions before they are read.
const maxForeseen = 4 << 20

// add notes a record. It keeps nothing of h.
func (a *foundSessions) add(h *foundHead) error {
	if len(h.key) == 0 || len(h.key) >= namesChunk {
		return fmt.Errorf("%w: a session has a key of %d bytes", ErrDamaged, len(h.key))
	}
	f := foundSession{head: h.head, place: h.place, mortal: h.mortal, name: a.index.names.add(string(h.key))}
	key := a.index.names.get(f.name)
	f.hash, f.group = a.index.hash(key), a.group(firstPart(key))
	shard := &a.shards[shardOf(f.hash)]
	*shard = append(*shard, f)
	return nil
}

func (a *foundSessions) group(name string) uint32 {
	if name == a.last && len(a.counted) > 0 {
		return a.lastN
	}
	n, known := a.groups[name]
	if !known {
		n = uint32(len(a.counted)) //nolint:gosec // fewer than records
		a.groups[name] = n
		a.counted = append(a.counted, 0)
	}
	a.last, a.lastN = name, n
	return n
}

// load puts all into the index, counts the sessions, and returns how many bytes count in the file. Of
// several records of a session the last does.
func (a *foundSessions) load(c *counts) (live int64) {
	x := a.index
	records := 0
	for _, shard := range a.shards {
		records += len(shard)
	}
	x.expect(records)
	for i, shard := range a.shards {
		if len(shard) == 0 {
			continue
		}
		x.shards[i].makeRoom(len(shard))
		for _, f := range shard {
			bytes, sessions := x.load(&f)
			live += bytes
			a.counted[f.group] += sessions
		}
		a.shards[i] = nil
	}
	for group, n := range a.groups {
		if more := a.counted[n]; more != 0 {
			c.tables[tableSessions] += more
			c.sessions[group] = more
		}
	}
	return live
}

// load notes a record that is newer than those before, and returns how many more bytes and sessions
// count now.
func (x *index) load(f *foundSession) (live int64, sessions int) {
	n := x.findHashed(f.hash, x.names.get(f.name))
	if n != 0 {
		live = -int64(x.at(n).bytes)
		x.names.drop(f.name)
	}
	switch {
	case f.revision == 0 && n == 0:
		x.names.drop(f.name)
		return 0, 0
	case f.revision == 0:
		x.unset(n)
		x.at(n).place = place{}
		x.drop(n)
		return live, -1
	case n == 0:
		n, sessions = x.addHashed(f.hash, f.name), 1
	}
	x.set(n, f.head, f.mortal)
	x.at(n).place = f.place
	return live + int64(f.bytes), sessions
}
