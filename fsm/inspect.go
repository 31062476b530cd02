// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"bytes"
	"encoding/binary"
	"fmt"

	bolt "go.etcd.io/bbolt"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/hastate/hastate/internal/state"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// inspect goes through a whole state file, checks the order of the keys, every checksum and that no
// record is missing, counts the records and loads what a Machine keeps in memory. What the sessions
// hold is left to scrub if their heads were read already; else read is nil.
func inspect(tx *bolt.Tx, read *readBlocks) (contents, error) {
	c := contents{counts: state.NewCounts(), clients: map[uint64]*state.Writer{}}
	b := tx.Bucket(bucketMeta)
	if b == nil {
		return c, fmt.Errorf("%w: not a hastate state file", ErrDamaged)
	}
	var err error
	c.meta, err = decodeMeta(b.Get(keyMeta))
	if err != nil {
		return c, err
	}
	var found tally
	for t := range bucketNames {
		if err := c.inspectTable(tx, state.Table(t), &found); err != nil {
			return c, err
		}
	}
	if c.meta.version >= headsVersion {
		if err := c.inspectSessions(tx, &found, read); err != nil {
			return c, err
		}
	}
	err = eachKey(tx, bucketClients, func(k, v []byte) error {
		found.add(v)
		v, err := unsealed(tableClients, string(k), v)
		if err != nil {
			return err
		}
		w, err := state.DecodeWriter(v)
		if err != nil {
			return fmt.Errorf("%w: %w", ErrDamaged, err)
		}
		if !bytes.Equal(k, clientKey(w.Number)) {
			return fmt.Errorf("%w: the record of client %d has the key %x", ErrDamaged, w.Number, k)
		}
		c.clients[w.Number] = w
		c.answeredBytes += w.AnsweredBytes
		return nil
	})
	if err != nil {
		return c, err
	}
	rec, err := inFile(tx, state.TableCluster, state.SettingsKey)
	if err != nil {
		return c, err
	}
	stored, _ := rec.(*pb.ClusterRecord)
	c.settings = stored.GetSettings()
	if err := feature.CheckSupported(state.FeatureLevel(c.settings), "the state"); err != nil {
		return c, fmt.Errorf("%w: %w", ErrNewerFormat, err)
	}
	if c.meta.version < 2 {
		c.meta.tally = found
	}
	return c, c.meta.complete(found)
}

// inspectTable checks and counts the records of a table, if the file's version has it.
func (c *contents) inspectTable(tx *bolt.Tx, table state.Table, found *tally) error {
	version := c.meta.version
	switch {
	case table == state.TableSessions && version >= headsVersion: // see inspectSessions
		return nil
	case table == state.TableRollouts && version < rolloutsVersion:
		return nil
	case table == state.TableCluster && version < newestVersion:
		return nil
	}
	return eachKey(tx, bucketNames[table], func(k, v []byte) error {
		if table == state.TableSessions && version == 5 && string(k) >= string(numberBytes(c.meta.nextBlock)) {
			return nil
		}
		found.add(v)
		if _, err := unsealed(table, string(k), v); err != nil {
			return err
		}
		c.counts.Add(table, string(k), 1)
		return nil
	})
}

// inspectSessions makes the index of the sessions.
func (c *contents) inspectSessions(tx *bolt.Tx, found *tally, read *readBlocks) error {
	if read != nil {
		c.unchecked = c.meta.nextBlock
	} else {
		read = newReadBlocks(c.meta.nextBlock)
		err := eachKey(tx, bucketNames[state.TableSessions], func(k, v []byte) error {
			if !read.counts(k) {
				return nil
			}
			if _, err := unsealed(state.TableSessions, string(k), v); err != nil {
				return err
			}
			return read.add(k, v, int64(len(v)))
		})
		if err != nil {
			return err
		}
	}
	found.records += read.tally.records
	found.sum += read.tally.sum
	c.index = read.sessions.index
	c.journal = journal{next: max(1, c.meta.nextBlock), bytes: read.bytes, live: read.sessions.end(&c.counts)}
	return nil
}

// Fields of hastate.v1.Session.
const (
	sessionTTL            protowire.Number = 11
	sessionRevision       protowire.Number = 12
	sessionCreateRevision protowire.Number = 13
)

// readHead reads the head of a session without the rest of it.
func readHead(rec []byte) (h head, mortal bool, err error) {
	for len(rec) > 0 {
		number, kind, n := protowire.ConsumeTag(rec)
		if n < 0 {
			return head{}, false, fmt.Errorf("%w: the record of a session does not parse", ErrDamaged)
		}
		size := protowire.ConsumeFieldValue(number, kind, rec[n:])
		if size < 0 {
			return head{}, false, fmt.Errorf("%w: the record of a session does not parse", ErrDamaged)
		}
		switch number {
		case sessionTTL:
			ttl, _ := protowire.ConsumeVarint(rec[n:])
			mortal = ttl != 0
		case sessionRevision:
			h.revision, _ = protowire.ConsumeVarint(rec[n:])
		case sessionCreateRevision:
			h.created, _ = protowire.ConsumeVarint(rec[n:])
		}
		rec = rec[n+size:]
	}
	if h.revision == 0 || h.created == 0 {
		return head{}, false, fmt.Errorf("%w: a session has no revision", ErrDamaged)
	}
	return h, mortal, nil
}

// eachKey walks a bucket.
func eachKey(tx *bolt.Tx, name []byte, fn func(k, v []byte) error) error {
	b := tx.Bucket(name)
	if b == nil {
		return fmt.Errorf("%w: bucket %s is missing", ErrDamaged, name)
	}
	var last []byte
	cur := b.Cursor()
	for k, v := cur.First(); k != nil; k, v = cur.Next() {
		if last != nil && bytes.Compare(last, k) >= 0 {
			return fmt.Errorf("%w: keys of bucket %s are out of order", ErrDamaged, name)
		}
		last = append(last[:0], k...)
		if err := fn(k, v); err != nil {
			return err
		}
	}
	return nil
}

// clientKey is the key of a client record.
func clientKey(number uint64) []byte { return binary.BigEndian.AppendUint64(nil, number) }
