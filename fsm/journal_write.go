// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"encoding/binary"
	"fmt"
	"sync"

	bolt "go.etcd.io/bbolt"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// blockBytes is when a block is full: the record that fills it may go beyond. A start waits for
	// the disk once for each.
	blockBytes = 512 << 10
	// fullHeads makes it full, too, at about 2,000 records: nothing is applied while a sweep looks
	// for those of a block.
	fullHeads = 64 << 10
	// padBytes is how much a transaction must have written to be padded.
	padBytes = 128 << 10
	// leafKeys is how many keys bbolt leaves together in the last leaf at most, however large their
	// values are: see pad.
	leafKeys = 4
)

// journalWriter adds to the sessions of a file, in one transaction or several: what they write
// counts when the meta record says so.
type journalWriter struct {
	// before is what others read the file with, until next has replaced it. What it refers to must
	// stay.
	before *journal
	next   *journal
	// index is written by others meanwhile, who hold a lock that excludes this one. Without it,
	// only the places of its entries and where the sealed layer has them are used, which nobody
	// else changes.
	index   *index
	lock    sync.Locker
	entries entries
	// placed is where sessions are with what this writer has written. It begins with those of the
	// layer of a side, in the order of that: see expect. others says where it has any other entry,
	// from 1 on.
	placed []placement
	side   uint8
	others map[uint32]uint32
	// bucket of the current transaction.
	bucket *bolt.Bucket
	tally  *tally
	// block is being filled. Its number is next.next.
	block []byte
	// heads gets the heads of what block has.
	heads  []byte
	number [8]byte // room for that, as checksums take it
	// layerBytes is about how much is to be written: a small flush needs no room for a whole block.
	layerBytes int
	// taken are the blocks that bolt holds until the commit.
	taken [][]byte
	// free are the blocks that it held before.
	free [][]byte
	// written counts the bytes of the records that were added since the last sweep.
	written int64
	// sweepBelow: blocks with a lower number are swept even if the file is small enough.
	sweepBelow uint64
}

// in goes on in a transaction. The one before must have ended with sweep, clean or end.
func (w *journalWriter) in(tx *bolt.Tx) {
	w.bucket = tx.Bucket(bucketNames[state.TableSessions])
	w.bucket.FillPercent = 1 // Blocks are only added at the end.
	w.free = append(w.free, w.taken...)
	w.taken = nil
}

// placement is where the newest record of the session of an entry is; the zero place if it is
// deleted.
type placement struct {
	n uint32
	place
}

// expect makes a new writer that of a layer. It reads all entries now, which is much faster than
// one between each two records.
func (w *journalWriter) expect(l *layer) {
	w.side = l.side
	w.layerBytes = l.bytes
	w.placed = make([]placement, len(l.sessions))
	for i := range l.sessions {
		n := l.sessions[i].n
		w.placed[i] = placement{n, w.entries.at(n).place}
	}
}

// position is where placed has an entry, from 1 on; 0: nowhere.
func (w *journalWriter) position(n uint32) uint32 {
	if at := w.entries.at(n).above[w.side]; at != 0 {
		return at
	}
	return w.others[n]
}

// placeOf is where the newest record of a session is, with what was written just now.
func (w *journalWriter) placeOf(n uint32) place {
	if at := w.position(n); at != 0 {
		return w.placed[at-1].place
	}
	return w.entries.at(n).place
}

// placing returns the placement of an entry that is about to be written. It is good until the next
// call.
func (w *journalWriter) placing(n uint32) *placement {
	at := w.position(n)
	if at == 0 {
		w.placed = append(w.placed, placement{n, w.entries.at(n).place})
		at = uint32(len(w.placed))
		w.others[n] = at
	}
	return &w.placed[at-1]
}

// set adds a session, or deletes it if x is nil.
func (w *journalWriter) set(at *placement, key string, x *pb.Session) error {
	if x == nil {
		if at.place == (place{}) {
			return nil
		}
		return w.put(at.n, []byte(key), nil)
	}
	from := w.begin([]byte(key))
	keyEnd := len(w.block)
	size := proto.Size(x)
	// Equal sessions must give equal bytes, because the state hash is made of them.
	options := proto.MarshalOptions{Deterministic: true, UseCachedSize: true}
	block, err := options.MarshalAppend(binary.AppendUvarint(w.block, uint64(size)), x) //nolint:gosec // a length
	if err != nil {
		return fmt.Errorf("encode session %q: %w", key, err)
	}
	w.block = block
	return w.finish(at, from, block[len(block)-size:], foundHead{
		key:    block[keyEnd-len(key) : keyEnd],
		head:   headOf(x),
		mortal: x.GetTtlMs() != 0,
	})
}

// put adds the record of a session as it is in the file; an empty rec deletes it. It does not keep
// rec.
func (w *journalWriter) put(n uint32, key, rec []byte) error {
	f := foundHead{key: key}
	if len(rec) > 0 {
		var err error
		f.head, f.mortal, err = readHead(rec)
		if err != nil {
			return err
		}
	}
	from := w.begin(key)
	w.block = append(binary.AppendUvarint(w.block, uint64(len(rec))), rec...)
	return w.finish(w.placing(n), from, w.block[len(w.block)-len(rec):], f)
}

// begin writes the key of a record, and returns where that begins.
func (w *journalWriter) begin(key []byte) (from int) {
	if n := len(w.free) - 1; w.block == nil && n >= 0 {
		w.block = w.free[n][:0]
		w.free = w.free[:n]
	} else if w.block == nil {
		w.block = make([]byte, 0, min(blockBytes+fullHeads, w.layerBytes))
	}
	from = len(w.block)
	w.block = binary.AppendUvarint(w.block, uint64(len(key)))
	w.block = append(w.block, key...)
	return from
}

// finish writes what goes behind a record, and notes where the session is now.
func (w *journalWriter) finish(at *placement, from int, rec []byte, f foundHead) error {
	binary.BigEndian.PutUint64(w.number[:], w.next.next)
	w.block = binary.BigEndian.AppendUint32(w.block, sessionSum(w.number[:], f.key, rec))
	//nolint:gosec // a block is far smaller
	p := place{block: w.next.next, offset: uint32(from), bytes: uint32(len(w.block) - from)}
	f.place = p
	w.heads = appendHead(w.heads, f)
	w.written += int64(p.bytes)
	w.next.live -= int64(at.bytes)
	if len(rec) == 0 {
		p = place{}
	}
	w.next.live += int64(p.bytes)
	at.place = p
	if len(w.block) < blockBytes && len(w.heads) < fullHeads {
		return nil
	}
	return w.end()
}

// end writes the block that is being filled.
func (w *journalWriter) end() error {
	if len(w.block) == 0 {
		return nil
	}
	value, err := w.add(w.block, w.heads)
	w.block = nil
	w.heads = w.heads[:0]
	w.taken = append(w.taken, value)
	return err
}

// add writes the next block, and returns it: the memory of records if that has room. It is bolt's
// until the commit.
func (w *journalWriter) add(records, heads []byte) ([]byte, error) {
	number := numberBytes(w.next.next)
	value := sealed(state.TableSessions, string(number), appendHeads(records, number, heads))
	if err := w.bucket.Put(number, value); err != nil {
		return nil, fmt.Errorf("write block %d of the sessions: %w", w.next.next, err)
	}
	w.tally.add(value)
	w.next.bytes += int64(len(value))
	w.next.next++
	return value, nil
}

// pad ends a transaction with blocks that have no records. To add a key bbolt writes all of the
// last leaf once more: then the next transaction finds these there, not megabytes of sessions. They
// take a page, which is too much for who has written little.
func (w *journalWriter) pad() error {
	bytes := 0
	for _, block := range w.taken {
		bytes += len(block)
	}
	if bytes < padBytes {
		return nil
	}
	for range leafKeys {
		if _, err := w.add(nil, nil); err != nil {
			return err
		}
	}
	return nil
}

// appendHeads adds what stands behind the records of a block.
func appendHeads(block, number, heads []byte) []byte {
	block = append(block, heads...)
	block = binary.BigEndian.AppendUint32(block, uint32(len(heads))) //nolint:gosec // as many as there are records
	return binary.BigEndian.AppendUint32(block, sumOf(state.TableSessions, string(number), heads))
}
