// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	bolt "go.etcd.io/bbolt"

	"github.com/hastate/hastate/internal/state"
)

const (
	// journalSlack is how much more than twice what counts the file may have.
	journalSlack = 1 << 20
	// A sweep goes through at most sweepFactor times the bytes that were written since the last
	// one, and the last of a flush through sweepBytes more: in the long run through more than is
	// added, however much that is.
	sweepFactor = 4
	sweepBytes  = 64 << 20
	// It writes at most as much again as was written, and the last of a flush moveBytes more.
	moveBytes = 1 << 20
	// A survey takes some milliseconds for a million entries of the index. So it is of surveyBlocks
	// and one more for each surveyChunks of those, if the file has as many, and they have no more
	// than maxSurvivors.
	surveyBlocks, surveyChunks = 4, 2
	maxSurvivors               = 64 << 10
	// surveyStep is how many chunks are looked through at a time, while nothing can be applied.
	surveyStep = 16
)

// clean ends a flush. It keeps the file at about twice what counts, and slack bytes; it has more
// for a while after much was deleted, or when much that is old and counts has to be moved. Oldest
// blocks go first, so that a deletion never goes before what it deletes: sweep writes the records
// that count once more, at the end, and the next flush, when nobody looks for them there any more,
// removes all.
func (w *journalWriter) clean(slack int64) error {
	if err := w.removeSwept(); err != nil {
		return err
	}
	if err := w.sweep(slack, sweepBytes, moveBytes); err != nil {
		return err
	}
	return removeFrom(w.bucket, w.next.next)
}

// removeFrom removes the blocks that a flush has left that did not end.
func removeFrom(b *bolt.Bucket, number uint64) error {
	var numbers [][]byte
	cur := b.Cursor()
	for k, _ := cur.Seek(numberBytes(number)); k != nil; k, _ = cur.Next() {
		numbers = append(numbers, slices.Clone(k))
	}
	return removeBlocks(b, numbers)
}

func removeBlocks(b *bolt.Bucket, numbers [][]byte) error {
	for _, number := range numbers {
		if err := b.Delete(number); err != nil {
			return fmt.Errorf("remove block %x of the sessions: %w", number, err)
		}
	}
	return nil
}

func (w *journalWriter) removeSwept() error {
	var numbers [][]byte
	cur := w.bucket.Cursor()
	for k, v := cur.First(); k != nil && binary.BigEndian.Uint64(k) < w.before.swept; k, v = cur.Next() {
		numbers = append(numbers, slices.Clone(k))
		w.tally.take(v)
		w.next.bytes -= int64(len(v))
		w.next.doomed -= int64(len(v))
	}
	return removeBlocks(w.bucket, numbers)
}

// counting is a record that has to be moved.
type counting struct {
	placement
	key string
	// rec is good for as long as the transaction.
	rec []byte
}

// sweep goes through more and moves moreAgain bytes beyond what the records written since the last
// one allow.
func (w *journalWriter) sweep(slack, more, moreAgain int64) error {
	if err := w.end(); err != nil {
		return err
	}
	var move []counting
	var swept, again int64
	enough := func(k []byte) bool {
		return binary.BigEndian.Uint64(k) >= w.sweepBelow && w.next.bytes+again-w.next.doomed <= 2*w.next.live+slack
	}
	most := sweepFactor*w.written + more
	mostAgain := w.written + moreAgain
	cur := w.bucket.Cursor()
	for k, v := cur.Seek(numberBytes(w.next.swept)); k != nil &&
		!enough(k) &&
		swept < most &&
		again < mostAgain; k, v = cur.Next() {
		pageIn(v) // It is the oldest: nobody has read it for long.
		// Also if nothing counts in it: its number says what is removed, and its checksum goes into
		// the tally. A start may have left it to scrub.
		if _, err := unsealed(state.TableSessions, string(k), v); err != nil {
			return err
		}
		number := binary.BigEndian.Uint64(k)
		found := w.counting(number)
		if err := readRecords(found, k, v); err != nil {
			return err
		}
		for _, c := range found {
			again += int64(c.bytes)
		}
		move = append(move, found...)
		w.next.swept = number + 1
		swept += int64(len(v))
		w.next.doomed += int64(len(v))
	}
	for _, m := range move {
		if err := w.put(m.n, []byte(m.key), m.rec); err != nil {
			return err
		}
	}
	w.written = 0
	if err := w.end(); err != nil {
		return err
	}
	return w.pad()
}

// counting takes from the survivors those up to a block, and returns the ones that still count,
// without their records.
func (w *journalWriter) counting(number uint64) (found []counting) {
	if number >= w.next.surveyed {
		w.survey(number)
	}
	rest := w.next.survivors
	w.lock.Lock()
	defer w.lock.Unlock()
	for ; len(rest) > 0 && rest[0].block <= number; rest = rest[1:] {
		// The entry may be another session's by now: that has another place.
		if p := rest[0]; w.placeOf(p.n) == p.place {
			found = append(found, counting{placement: p, key: w.index.key(p.n)})
		}
	}
	w.next.survivors = rest
	return found
}

// survey finds the survivors up to some blocks beyond one. It goes through all of the index, in the
// order of its memory: to look up the key of each record of those blocks waits for the memory three
// times, and mostly finds that the record does not count.
func (w *journalWriter) survey(number uint64) {
	// Not of blocks that are not written yet: what will count there would be lost.
	end := min(number+surveyBlocks+uint64(len(w.entries)/surveyChunks), w.next.next)
	from := max(w.next.swept, 1)
	var found []placement
	for first := 0; first < len(w.entries); first += surveyStep {
		w.lock.Lock() // Entries are given out meanwhile.
		found = w.entries.placedIn(found, first, from, end)
		w.lock.Unlock()
		for len(found) > maxSurvivors && end > number+1 {
			end -= (end - number) / 2
			found = slices.DeleteFunc(found, func(p placement) bool { return p.block >= end })
		}
	}
	for _, p := range w.placed { // The index does not know yet what this writer has written.
		if p.block >= max(from, w.before.next) && p.block < end {
			found = append(found, p)
		}
	}
	slices.SortFunc(found, func(a, b placement) int {
		return cmp.Or(cmp.Compare(a.block, b.block), cmp.Compare(a.offset, b.offset))
	})
	w.next.survivors = found
	w.next.surveyed = end
}

// placedIn adds to found those of surveyStep chunks whose place is in a block from one on and below
// another.
func (e entries) placedIn(found []placement, first int, from, end uint64) []placement {
	for i, chunk := range e[first:min(first+surveyStep, len(e))] {
		for j := range chunk {
			if at := &chunk[j].place; at.block-from < end-from { // Below from is very much here.
				found = append(found, placement{uint32((first+i)*chunkEntries + j), *at})
			}
		}
	}
	return found
}

// readRecords gives those their records that count in a block. Each must be what the index says: it
// gets a new checksum where it goes.
func readRecords(found []counting, number, block []byte) error {
	for i := range found {
		c := &found[i]
		if c.block != binary.BigEndian.Uint64(number) {
			return c.missing(c.key)
		}
		record, err := c.in(block, c.key)
		if err == nil {
			c.rec, err = c.check(record, number, c.key)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
