// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"errors"
	"fmt"
	"os"

	bolt "go.etcd.io/bbolt"
)

const (
	// shrinkShare: a file is written anew when less than one part in so many is in use. What is
	// copied is small beside it then.
	shrinkShare = 4
	// shrinkBytes is the size from which on that is worth it.
	shrinkBytes = 256 << 20
)

// shrinkFile gives back the room of what was deleted, which bbolt keeps for ever. path is a file
// that inspectFile has found good, with so many bytes of sessions; one of less than least is left
// alone. It leaves the old file, or the new one. Only the holder of the lock of the data folder may
// call it.
func shrinkFile(path string, sessions, least int64) error {
	if err := removeStale(newPath(path)); err != nil { // of a crash during Reclaim
		return err
	}
	info, err := os.Stat(path)
	if err != nil {
		return fmt.Errorf("shrink the state file: %w", err)
	}
	if info.Size() < least || sessions*shrinkShare > info.Size() {
		return nil
	}
	o := boltOptions()
	o.ReadOnly = true
	old, err := bolt.Open(path, fileMode, o)
	if err != nil {
		return openError(path, err)
	}
	err = faultless(func() error {
		return buildFile(path, func(to *bolt.DB) error { return copyRecords(to, old, func() error { return nil }) })
	})
	return errors.Join(err, old.Close())
}

// copyStepBytes is how much one transaction of copyRecords writes. The log's writes wait for its
// sync.
const copyStepBytes = 4 << 20

// copyRecords copies all buckets into an empty file, without gaps. An error of proceed, which is
// called before each transaction, ends it.
func copyRecords(to, from *bolt.DB, proceed func() error) error {
	return from.View(func(source *bolt.Tx) error {
		return source.ForEach(func(name []byte, bucket *bolt.Bucket) error {
			return copyBucket(to, name, bucket.Cursor(), proceed)
		})
	})
}

func copyBucket(to *bolt.DB, name []byte, from *bolt.Cursor, proceed func() error) error {
	key, value := from.First()
	copySome := func(tx *bolt.Tx) error {
		bucket, err := tx.CreateBucketIfNotExists(name)
		if err != nil {
			return err
		}
		bucket.FillPercent = 1
		for written := 0; key != nil && written < copyStepBytes; key, value = from.Next() {
			willNeed(value)
			if err := bucket.Put(key, value); err != nil {
				return err
			}
			written += len(key) + len(value)
		}
		return nil
	}
	for {
		if err := proceed(); err != nil {
			return err
		}
		if err := to.Update(copySome); err != nil || key == nil {
			return err
		}
	}
}
