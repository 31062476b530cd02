// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime/debug"
	"sync"
	"syscall"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/storage/seglog"
)

// deleteChunk is how many indexes one transaction of bbolt removes. Between two of
// them a waiting StoreLogs gets its turn: a compaction of thousands of entries in one
// transaction would stall raft's main loop.
const deleteChunk = 512

// bolt is the backend of raft-boltdb. What it writes carries checksums, for neither
// bbolt nor raft-boltdb has any on it.
type bolt struct {
	// swap is held by readers of db, and exclusively to replace it. Writers hold Store.writing.
	swap  sync.RWMutex
	db    *raftboltdb.BoltStore
	path  string
	found seglog.IndexSet
}

func (b *bolt) stored() seglog.IndexSet         { return b.found }
func (b *bolt) remove(first, last uint64) error { return b.db.DeleteRange(first, last) }
func (b *bolt) chunk() uint64                   { return deleteChunk }
func (b *bolt) close() error                    { return b.db.Close() }

// attempt runs a transaction. One that failed in fdatasync, whose error bbolt returns bare, must
// not be repeated: its meta page may be in effect, and the next one would overwrite the last
// durable pages.
func (*bolt) attempt(transaction func() error) error {
	err := transaction()
	if errors.As(err, new(syscall.Errno)) && !errors.As(err, new(*fs.PathError)) {
		return fsutil.Final(err)
	}
	return err
}

// bytes leaves out the free pages: the file never gets smaller.
func (b *bolt) bytes() (int64, error) {
	info, err := os.Stat(b.path)
	if err != nil {
		return 0, err
	}
	return max(info.Size()-int64(b.db.Stats().FreeAlloc), 0), nil
}

func (b *bolt) store(logs []*raft.Log) error {
	sealed := make([]*raft.Log, len(logs))
	for i, l := range logs {
		sealed[i] = seal(l)
	}
	return b.db.StoreLogs(sealed)
}

func (b *bolt) read(index uint64, out *raft.Log) (err error) {
	b.swap.RLock()
	defer b.swap.RUnlock()
	// It is mapped: a page that the disk cannot read is a fault.
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%v", r)
		}
	}()
	var l raft.Log
	if err := b.db.GetLog(index, &l); err != nil {
		return err
	}
	if err := unseal(index, &l); err != nil {
		return err
	}
	*out = l
	return nil
}

func (b *bolt) kind(index uint64) (uint64, raft.LogType, error) {
	var l raft.Log
	err := b.read(index, &l)
	return l.Term, l.Type, err
}

// set puts one value after the other: raft-boltdb has no transaction of several.
func (b *bolt) set(values []stableValue) error {
	for _, v := range values {
		if err := b.db.Set(v.key, sealValue(v.key, v.value)); err != nil {
			return err
		}
	}
	return nil
}

func (b *bolt) get(key []byte) ([]byte, error) {
	b.swap.RLock()
	defer b.swap.RUnlock()
	stored, err := b.db.Get(key)
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return nil, errNoValue
	}
	if err != nil {
		return nil, fmt.Errorf("read stable value %q: %w", key, err)
	}
	return unsealValue(key, stored)
}
