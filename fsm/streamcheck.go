// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"errors"
	"io"
	"slices"

	bolt "go.etcd.io/bbolt"

	"github.com/hastate/hastate/internal/state"
	"github.com/hastate/hastate/internal/storage/boltfile"
)

const (
	// roomEvery is how many bytes are copied between two looks at the room.
	roomEvery = 4 << 20
	// writeBytes is how many are written at once: a receiver has a time for each write.
	writeBytes = 256 << 10
)

// copyChecked looks through the records of the state file while its pages are copied for somebody
// else: bbolt has no checksums, and nobody may have read since the start what the disk has damaged.
// The sessions are checked in the very bytes that are written.
func (s *StateStream) copyChecked(w io.Writer) (written int64, err error) {
	var found tally
	from, err := s.beginCopy(&found)
	if err != nil {
		return 0, asDamage(err)
	}
	defer from.Close()
	ask := int64(0)
	for {
		if s.Room != nil && written >= ask && written < s.Size {
			ask = written + roomEvery
			err = s.Room()
			if err != nil {
				return written, err
			}
		}
		part, err := from.Next()
		if errors.Is(err, io.EOF) {
			return written, s.at.complete(found)
		}
		if err != nil {
			return written, asDamage(err)
		}
		for some := range slices.Chunk(part, writeBytes) {
			n, err := w.Write(some)
			written += int64(n)
			if err != nil {
				return written, err
			}
		}
	}
}

// beginCopy checks the small tables, and returns a copy that checks the sessions. Both add to
// found.
func (s *StateStream) beginCopy(found *tally) (from *boltfile.Copy, err error) {
	next := string(numberBytes(s.at.nextBlock))
	check := func(number, block []byte) error {
		if string(number) >= next { // A flush that did not end has left it.
			return nil
		}
		found.add(block)
		_, err := unsealed(state.TableSessions, string(number), block)
		return err
	}
	err = faultless(func() (err error) {
		if err = checkTables(s.tx, found); err == nil {
			from, err = boltfile.NewCopy(s.tx, s.file, s.tx.Bucket(bucketNames[state.TableSessions]), check)
		}
		return err
	})
	return from, err
}

// checkTables checks all records but the sessions.
func checkTables(tx *bolt.Tx, found *tally) error {
	for t, name := range append(bucketNames[:], bucketClients) {
		if state.Table(t) == state.TableSessions || state.Table(t) == state.TableCluster && tx.Bucket(name) == nil {
			continue
		}
		err := eachKey(tx, name, func(k, v []byte) error {
			found.add(v)
			_, err := unsealed(state.Table(t), string(k), v)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}
