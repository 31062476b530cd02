// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"errors"
	"fmt"
	"sync"

	bolt "go.etcd.io/bbolt"

	"github.com/hastate/hastate/internal/state"
)

// upgradeBytes is how much of the sessions one transaction of an upgrade writes.
const upgradeBytes = 32 << 20

// examineFile is inspectFile for a file that is about to be used: one of an older format is
// written anew first.
func examineFile(path string, quickBytes int64) (contents, error) {
	found, err := inspectFile(path, quickBytes)
	if err != nil || found.meta.version >= formatVersion {
		return found, err
	}
	if err := upgradeFile(path); err != nil {
		return contents{}, fmt.Errorf("upgrade %s to format %d: %w", path, formatVersion, err)
	}
	return inspectFile(path, quickBytes)
}

// upgradeFile takes a file that inspectFile has found good. It leaves the old one, or the
// new one.
func upgradeFile(path string) error {
	old, err := bolt.Open(path, fileMode, boltOptions()) // not ReadOnly: nobody else may do the same
	if err != nil {
		return openError(path, err)
	}
	if err := upgradeInPlace(old); err != nil {
		return errors.Join(err, old.Close())
	}
	err = old.View(func(from *bolt.Tx) error {
		m, err := decodeMeta(from.Bucket(bucketMeta).Get(keyMeta))
		if err != nil || m.version >= formatVersion {
			return err // upgradeInPlace was enough, or another process was faster
		}
		return makeFile(path, func(db *bolt.DB) error {
			m.tally = tally{}
			if err := upgradeSessions(db, from, &m); err != nil {
				return err
			}
			return db.Update(func(to *bolt.Tx) error {
				for t, name := range append(baseBuckets(), bucketClients) {
					if state.Table(t) == state.TableSessions || from.Bucket(name) == nil {
						continue
					}
					err := from.Bucket(name).ForEach(func(k, v []byte) error {
						return m.tally.put(to.Bucket(name), k, v)
					})
					if err != nil {
						return err
					}
				}
				return to.Bucket(bucketMeta).Put(keyMeta, m.encode())
			})
		})
	})
	return errors.Join(err, old.Close())
}

// upgradeInPlace upgrades a file of format 6 or later in one transaction. These formats differ
// only in which tables they have, so every record stays where it is.
func upgradeInPlace(db *bolt.DB) error {
	return db.Update(func(tx *bolt.Tx) error {
		b := tx.Bucket(bucketMeta)
		m, err := decodeMeta(b.Get(keyMeta))
		if err != nil || m.version < headsVersion {
			return err
		}
		for _, name := range baseBuckets() {
			if _, err := tx.CreateBucketIfNotExists(name); err != nil {
				return fmt.Errorf("create bucket %s: %w", name, err)
			}
		}
		return b.Put(keyMeta, m.encode())
	})
}

// upgradeSessions writes the sessions into blocks as they are today. In the order of their numbers,
// as formats 4 and 5 have them, the newest record of a key is the last.
func upgradeSessions(db *bolt.DB, from *bolt.Tx, m *meta) error {
	j := &journal{next: 1}
	w := &journalWriter{
		before: j,
		next:   j,
		tally:  &m.tally,
		index:  newIndex(),
		lock:   &sync.Mutex{},
		others: map[uint32]uint32{},
	}
	cur := from.Bucket(bucketNames[state.TableSessions]).Cursor()
	k, v := cur.First()
	end := func() bool { return k == nil || m.version == 5 && string(k) >= string(numberBytes(m.nextBlock)) }
	for !end() {
		err := db.Update(func(to *bolt.Tx) error {
			w.in(to)
			for w.written = 0; !end() && w.written < upgradeBytes; k, v = cur.Next() {
				if err := w.upgradeValue(m.version, k, v); err != nil {
					return err
				}
			}
			return w.end()
		})
		if err != nil {
			return err
		}
	}
	m.nextBlock = j.next
	return nil
}

// upgradeValue adds what an older format has in one value of the sessions.
func (w *journalWriter) upgradeValue(version uint32, k, v []byte) error {
	value, err := unsealed(state.TableSessions, string(k), v)
	if err != nil {
		return err
	}
	damaged := fmt.Errorf("%w: value %x of the sessions does not parse", ErrDamaged, k)
	switch version {
	case 5:
		for len(value) > 0 {
			r, rest, valid := cutSession(value)
			if !valid {
				return damaged
			}
			if err := w.upgrade(r.key, r.rec); err != nil {
				return err
			}
			value = rest
		}
		return nil
	case 4:
		key, rec, valid := cutBytes(value)
		if !valid {
			return damaged
		}
		return w.upgrade(key, rec)
	}
	return w.upgrade(k, value)
}

// upgrade adds a record; an empty one deletes the session.
func (w *journalWriter) upgrade(key, rec []byte) error {
	n := w.index.find(string(key))
	if len(rec) == 0 && (n == 0 || w.placeOf(n) == (place{})) {
		return nil
	}
	if n == 0 {
		n = w.index.add(string(key))
		w.entries = w.index.entries
	}
	return w.put(n, key, rec)
}
