// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/hastate/hastate/internal/state"
	"github.com/hastate/hastate/internal/storage/boltfile"
)

// readBlocks are the blocks of sessions of a state file whose heads were read.
type readBlocks struct {
	// next is the first block that does not count.
	next     uint64
	sessions loader
	tally    tally
	bytes    int64
	foreseen bool
}

// foresight: after one part in so many of the blocks, the others are taken to have as many sessions
// each.
const foresight = 8

func newReadBlocks(next uint64) *readBlocks {
	return &readBlocks{next: next, sessions: loader{index: newIndex(), counted: map[string]*groupCount{}}}
}

// counts reports whether a block counts: a flush that did not end has left the others.
func (r *readBlocks) counts(number []byte) bool { return string(number) < string(numberBytes(r.next)) }

// add notes a block of some size of which tail are the last bytes, all heads included. It keeps
// nothing of them.
func (r *readBlocks) add(number, tail []byte, size int64) error {
	r.tally.add(tail)
	r.bytes += size
	if len(number) == 8 && r.tally.records*(foresight-1) >= r.next-binary.BigEndian.Uint64(number) && !r.foreseen {
		r.foreseen = true
		r.sessions.index.expect(foresight * int(r.sessions.index.used))
	}
	return r.sessions.block(number, tail, size)
}

// firstTail is how much of the first block is read at first.
const firstTail = 4 << 10

// verifyQuickly is verify that reads the heads of the sessions on the way, and nothing else of
// them. They are read from the file and not from its mapping, where each block would cost a page
// fault or two. It returns nil if the file has an older format, or says nothing of its format that
// can be used: inspect finds that out.
func verifyQuickly(file io.ReaderAt, size int64) (*readBlocks, error) {
	var found *readBlocks
	tail := make([]byte, firstTail)
	err := boltfile.VerifyValues(file, size, func(bucket, key []byte, v boltfile.Value) error {
		switch {
		case bytes.Equal(bucket, bucketMeta) && bytes.Equal(key, keyMeta): // It comes before the sessions.
			b := make([]byte, v.Size())
			if err := v.ReadEnd(b); err != nil {
				return err
			}
			if m, err := decodeMeta(b); err == nil && m.version >= headsVersion {
				found = newReadBlocks(m.nextBlock)
			}
			return nil
		case found == nil || key == nil || !bytes.Equal(bucket, bucketNames[state.TableSessions]) || !found.counts(key):
			return nil
		case v.Size() < headsTrailer+sumBytes:
			return fmt.Errorf("%w: block %x of the sessions has %d bytes", ErrDamaged, key, v.Size())
		}
		b := tail[:min(int64(len(tail)), v.Size())]
		if err := v.ReadEnd(b); err != nil {
			return err
		}
		if need := headsBytes(b); need > int64(len(b)) && need <= v.Size() {
			tail = make([]byte, need+need/8) // The next ones are like it.
			b = tail[:need]
			if err := v.ReadEnd(b); err != nil {
				return err
			}
		}
		return found.add(key, b, v.Size())
	})
	return found, err
}

// errReadable ends the walk of CheckFormat.
var errReadable = errors.New("the format is known")

// CheckFormat refuses the bytes of a state file that this program cannot read, with ErrNewerFormat
// if a later one has written them. It reads no more of them than it must.
func CheckFormat(file *io.SectionReader) error {
	err := boltfile.VerifyValues(file, file.Size(), func(bucket, key []byte, v boltfile.Value) error {
		if !bytes.Equal(bucket, bucketMeta) || !bytes.Equal(key, keyMeta) {
			return nil
		}
		b := make([]byte, v.Size())
		if err := v.ReadEnd(b); err != nil {
			return err
		}
		if _, err := decodeMeta(b); err != nil {
			return err
		}
		return errReadable
	})
	switch {
	case errors.Is(err, errReadable):
		return nil
	case errors.Is(err, ErrNewerFormat):
		return err
	case err == nil:
		err = errors.New("there is no meta record")
	}
	return fmt.Errorf("%w: %w", ErrDamaged, err)
}
