// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"bytes"
	"fmt"

	"github.com/hastate/hastate/internal/state"
)

// loader makes the index of a file from the heads of its blocks, in the order in which they were
// written.
type loader struct {
	index *index
	// live is how many bytes of records count.
	live int64
	// counted is how many sessions each group has, but for the uncounted ones of group: the next
	// record is mostly of that, too.
	counted   map[string]int
	group     string
	uncounted int
	// heads is room for those of one block.
	heads []foundHead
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
		l.live -= int64(x.at(n).bytes)
		l.count(f.key, -1)
		x.unset(n)
		x.at(n).place = place{}
		x.drop(n)
		return
	case n == 0:
		n = x.addHashed(hash, x.names.add(key))
		l.count(f.key, 1)
	}
	l.live += int64(f.bytes) - int64(x.at(n).bytes)
	x.set(n, f.head, f.mortal)
	x.at(n).place = f.place
}

func (l *loader) count(key []byte, sessions int) {
	if n := len(l.group); len(key) <= n || key[n] != 0 || string(key[:n]) != l.group {
		group, _, _ := bytes.Cut(key, []byte{0})
		l.counted[l.group] += l.uncounted
		l.group = string(group)
		l.uncounted = 0
	}
	l.uncounted += sessions
}

// end counts the sessions, and returns how many bytes count in the file.
func (l *loader) end(c *state.Counts) (live int64) {
	l.counted[l.group] += l.uncounted
	for group, n := range l.counted {
		if n != 0 {
			c.Tables[state.TableSessions] += n
			c.Sessions[group] = n
		}
	}
	return l.live
}
