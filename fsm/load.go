// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"fmt"
	"strings"

	"github.com/hastate/hastate/internal/state"
)

// loader makes the index of a file from the heads of its blocks, in the order in which they were
// written.
type loader struct {
	index *index
	// counted is what each group has. last is the entry of group: the next record is mostly of that,
	// too.
	counted map[string]*groupCount
	group   string
	last    *groupCount
	// heads is room for those of one block.
	heads []foundHead
}

type groupCount struct {
	sessions int
	// bytes is the size of their records.
	bytes int64
}

// block notes a block of some size of which tail are the last bytes. It keeps nothing of them.
func (l *loader) block(number, tail []byte, size int64) error {
	l.heads = l.heads[:0]
	err := eachHead(number, tail, size, func(f *foundHead) { l.heads = append(l.heads, *f) })
	if err != nil {
		return err
	}
	for i := range l.heads {
		f := &l.heads[i]
		if len(f.key) == 0 || len(f.key) >= namesChunk {
			return fmt.Errorf("%w: a session has a key of %d bytes", ErrDamaged, len(f.key))
		}
		l.record(f)
	}
	return nil
}

// record notes one that is newer than those before.
func (l *loader) record(f *foundHead) {
	x := l.index
	key := string(f.key)
	hash := l.index.hashBytes(f.key)
	n := x.findHashed(hash, key)
	switch {
	case f.revision == 0 && n == 0:
		return
	case f.revision == 0:
		l.count(f.key, -1, -int64(x.at(n).bytes))
		x.unset(n)
		x.at(n).place = place{}
		x.drop(n)
		return
	case n == 0:
		n = x.addHashed(hash, x.names.add(key))
		l.count(f.key, 1, 0)
	}
	e := x.at(n)
	l.count(f.key, 0, int64(f.bytes)-int64(e.bytes))
	x.set(n, f.head, f.mortal)
	e.place = f.place
	e.size = f.bytes
	e.labels = unreadLabels
}

func (l *loader) count(key []byte, sessions int, bytes int64) {
	if n := len(l.group); l.last == nil || len(key) <= n || key[n] != 0 || string(key[:n]) != l.group {
		l.group, _, _ = strings.Cut(string(key), "\x00")
		if l.counted[l.group] == nil {
			l.counted[l.group] = &groupCount{}
		}
		l.last = l.counted[l.group]
	}
	l.last.sessions += sessions
	l.last.bytes += bytes
}

// end counts the sessions, and returns how many bytes count in the file.
func (l *loader) end(c *state.Counts) (live int64) {
	for group, n := range l.counted {
		if n.sessions != 0 {
			c.Tables[state.TableSessions] += n.sessions
			c.Sessions[group] = n.sessions
			c.Bytes[group] = n.bytes
			live += n.bytes
		}
	}
	return live
}
