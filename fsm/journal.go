// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"strings"

	bolt "go.etcd.io/bbolt"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// journal is what is known of the blocks of sessions in the state file. There the sessions stand in
// the order in which they were written, many in a block, and the newest record of a key counts:
// sessions are many, and are written in no order, so that under their keys each of them
// would cost a page of its own (contributing/adr/0009). One that was deleted leaves a record without
// a value. What does not count any more is removed from the oldest end: see
// journalWriter.clean. Where each session is, the index knows.
type journal struct {
	// next is the number of the next block, above all that are in the file.
	next uint64
	// swept: no place is below this block. The next flush removes what the file has there, which
	// are doomed bytes.
	swept  uint64
	doomed int64
	// bytes is the size of all blocks in the file.
	bytes int64
	// live is the size of the records that count.
	live int64
	// survivors are the records of the blocks from swept on and below surveyed that counted when
	// the index was looked through for them, in the order of the file. No others there can count: a
	// session only ever moves to a new block. Their memory is not written to.
	survivors []placement
	surveyed  uint64
}

// read reads the session of a key from a file that has the block.
func (p place) read(tx *bolt.Tx, key string) (x *pb.Session, err error) {
	err = faultless(func() (err error) {
		number := numberBytes(p.block)
		x, err = p.readFrom(number, tx.Bucket(bucketNames[state.TableSessions]).Get(number), key)
		return err
	})
	return x, err
}

// manyPages is from how many bytes on the disk is told beforehand what is read: one page after the
// other it would take far longer.
const manyPages = 16 << 10

// readFrom reads it from its block.
func (p place) readFrom(number, block []byte, key string) (*pb.Session, error) {
	all, err := p.in(block, key)
	if err != nil {
		return nil, err
	}
	if p.bytes >= manyPages {
		willNeed(all)
	}
	rec, err := p.check(all, number, key)
	if err != nil {
		return nil, err
	}
	x := &pb.Session{}
	if err := proto.Unmarshal(rec, x); err != nil {
		return nil, fmt.Errorf("%w: session %q, in block %d: %w", ErrDamaged, strings.Clone(key), p.block, err)
	}
	return x, nil
}

// in is what a block has at the place. Errors have a copy of key, here and below, which may then
// stay on the stack of who reads.
func (p place) in(block []byte, key string) ([]byte, error) {
	if uint64(len(block)) < uint64(p.offset)+uint64(p.bytes) {
		return nil, p.missing(key)
	}
	return block[p.offset : p.offset+p.bytes], nil
}

func (p place) missing(key string) error {
	return fmt.Errorf("%w: block %d, with session %q, is missing or too short", ErrDamaged, p.block, strings.Clone(key))
}

// check returns the encoded session in what a block has at the place.
func (p place) check(all, number []byte, key string) ([]byte, error) {
	r, _, valid := cutSession(all)
	if !valid || string(r.key) != key || r.sum != sessionSum(number, r.key, r.rec) {
		return nil, fmt.Errorf("%w: the record of session %q, in block %d, is corrupt",
			ErrDamaged, strings.Clone(key), p.block)
	}
	return r.rec, nil
}

func numberBytes(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

// stored is a session as it is in a block: its key, its record, which is empty if it was
// deleted, and a checksum, so that one can be read without all others.
type stored struct {
	key []byte
	rec []byte
	sum uint32
}

// sumOfTable is what each checksum begins with.
var sumOfTable = crc32.Checksum([]byte{byte(state.TableSessions)}, castagnoli)

func sessionSum(number, key, rec []byte) uint32 {
	c := crc32.Update(sumOfTable, castagnoli, key)
	c = crc32.Update(c, castagnoli, number)
	return crc32.Update(c, castagnoli, rec)
}

// cutSession cuts the first record off a block. It does not look at the checksum.
func cutSession(block []byte) (r stored, rest []byte, valid bool) {
	key, rest, okKey := cutBytes(block)
	rec, rest, okRec := cutBytes(rest)
	if !okKey || !okRec || len(rest) < sumBytes {
		return stored{}, nil, false
	}
	return stored{key, rec, binary.BigEndian.Uint32(rest)}, rest[sumBytes:], true
}

// A block has its records first; then their heads, which are all that a start has to read of a
// large file; then the length and a checksum of the heads, and one of all, as each value of the
// file has.
const headsTrailer = 4 + sumBytes

// foundHead is what a block says of one of its records. That of a deleted session has no head.
type foundHead struct {
	// key is memory of the file.
	key []byte
	head
	place
	mortal bool
}

// appendHead adds a record to the heads of a block.
func appendHead(heads []byte, f foundHead) []byte {
	heads = binary.AppendUvarint(heads, uint64(f.bytes))
	heads = binary.AppendUvarint(heads, uint64(len(f.key)))
	heads = append(heads, f.key...)
	heads = binary.AppendUvarint(heads, f.revision)
	if f.revision == 0 {
		return heads
	}
	heads = binary.AppendUvarint(heads, f.created)
	if f.mortal {
		return append(heads, 1)
	}
	return append(heads, 0)
}

// headsBytes is how many bytes at the end of a block have its heads, as its last ones say. These
// are headsTrailer+sumBytes at least.
func headsBytes(tail []byte) int64 {
	trailer := tail[len(tail)-sumBytes-headsTrailer:]
	return int64(binary.BigEndian.Uint32(trailer)) + int64(len(trailer))
}

// eachHead calls fn with what the last bytes of a block of some size say of its records, which is
// valid during the call. It checks that, and not the records: unsealed does.
func eachHead(number, tail []byte, size int64, fn func(f *foundHead)) error {
	damaged := func() error { return fmt.Errorf("%w: session block %x is corrupt", ErrDamaged, number) }
	end := len(tail) - sumBytes - headsTrailer
	if end < 0 || len(number) != 8 || headsBytes(tail) > int64(len(tail)) {
		return damaged()
	}
	heads := tail[int64(len(tail))-headsBytes(tail) : end]
	if sumOf(state.TableSessions, string(number), heads) != binary.BigEndian.Uint32(tail[end+4:]) {
		return damaged()
	}
	records := size - headsBytes(tail)
	f := foundHead{block: binary.BigEndian.Uint64(number)}
	for c := (headCursor{b: heads}); len(c.b) > 0; f.offset += f.bytes {
		f.bytes = uint32(c.uvarint()) //nolint:gosec // what was written
		f.key = c.take(c.uvarint())
		f.created = 0
		f.mortal = false
		f.revision = c.uvarint()
		if f.revision != 0 {
			f.created = c.uvarint()
			mortal := c.take(1)
			f.mortal = len(mortal) == 1 && mortal[0] == 1
		}
		if c.short || int64(f.offset)+int64(f.bytes) > records {
			return damaged()
		}
		fn(&f)
	}
	return nil
}

// headCursor reads heads. Behind their end everything is zero, and short says so.
type headCursor struct {
	b     []byte
	short bool
}

func (c *headCursor) uvarint() uint64 {
	v, n := binary.Uvarint(c.b)
	if n <= 0 {
		c.b = nil
		c.short = true
		return 0
	}
	c.b = c.b[n:]
	return v
}

func (c *headCursor) take(n uint64) []byte {
	if n > uint64(len(c.b)) {
		c.b = nil
		c.short = true
		return nil
	}
	v := c.b[:n]
	c.b = c.b[n:]
	return v
}
