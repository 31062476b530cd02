// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	bolt "go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// fileView is the state file between two flushes. All who read sessions share its transaction: to
// begin one for each takes longer than to read a session. It ends before the file is written to,
// for all but those who are reading just then: bbolt may have to wait for all readers.
type fileView struct {
	tx *bolt.Tx
	// users are those who read, and the Machine while this is its view. The last one ends the
	// transaction.
	users atomic.Int32
	// blocks are those that were read, the newest first, of all that are below next. nil: they are
	// not remembered.
	next   uint64
	blocks *[viewBlocks]atomic.Pointer[[viewBlocks]atomic.Pointer[fileBlock]]
	// mu guards bucket, which can be used by one goroutine at a time. It is nil before the first
	// read: to find it may take the disk.
	mu     sync.Mutex
	bucket *bolt.Bucket
}

// fileBlock is a block of sessions. Its value is memory of the file.
type fileBlock struct{ number, value []byte }

// viewBlocks squared is how many blocks a view remembers. Older ones are looked for each time: in a
// busy cluster that is a file of 256 GiB.
const viewBlocks = 1 << 10

// known is where a block is remembered, nil if it is not.
func (v *fileView) known(number uint64) *atomic.Pointer[fileBlock] {
	at := v.next - 1 - number // not less than next is very much here
	if v.blocks == nil || at >= viewBlocks*viewBlocks {
		return nil
	}
	some := &v.blocks[at/viewBlocks]
	if some.Load() == nil {
		some.CompareAndSwap(nil, new([viewBlocks]atomic.Pointer[fileBlock]))
	}
	return &some.Load()[at%viewBlocks]
}

func (v *fileView) block(number uint64) *fileBlock {
	known := v.known(number)
	if known != nil {
		if b := known.Load(); b != nil {
			return b
		}
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.bucket == nil {
		v.bucket = v.tx.Bucket(bucketNames[state.TableSessions])
	}
	b := &fileBlock{number: numberBytes(number)}
	b.value = v.bucket.Get(b.number)
	if known != nil {
		known.Store(b)
	}
	return b
}

func (v *fileView) release() error {
	if v.users.Add(-1) > 0 {
		return nil
	}
	return v.tx.Rollback()
}

// viewFile returns the shared view, or one of its own while a flush is under way. mu is held, at
// least for reading. The caller is one of its users, and may go on with it after that.
func (m *Machine) viewFile() (*fileView, error) {
	if m.sealed != nil {
		return m.beginView()
	}
	v := m.fileView.Load()
	if v == nil {
		m.viewing.Lock()
		defer m.viewing.Unlock()
		if v = m.fileView.Load(); v == nil {
			var err error
			if v, err = m.beginView(); err != nil {
				return nil, err
			}
			v.next = m.journal.next
			v.blocks = new([viewBlocks]atomic.Pointer[[viewBlocks]atomic.Pointer[fileBlock]])
			m.fileView.Store(v)
		}
	}
	v.users.Add(1)
	return v, nil
}

// beginView begins with one user.
func (m *Machine) beginView() (*fileView, error) {
	tx, err := m.db.Begin(false)
	if err != nil {
		return nil, fmt.Errorf("read the state file: %w", err)
	}
	v := &fileView{tx: tx}
	v.users.Store(1)
	return v, nil
}

// Session returns one session. One that is damaged halts the node.
func (m *Machine) Session(group, id string) (x *pb.Session, found bool, err error) {
	key := state.PairKey(group, id)
	x, at, err := m.findSession(key)
	if at.view != nil {
		err = at.use(func(b *fileBlock) (err error) {
			x, err = at.readFrom(b.number, b.value, key)
			return err
		})
	}
	m.haltOn(err)
	return x, x != nil, err
}

// inView is a session in the file as it is now.
type inView struct {
	place
	view *fileView
}

// use calls read with the block of the session, and releases the view. mu must not be held. The
// disk may take long for a session that is not in memory: nothing could be applied meanwhile, no
// renewal of a lease either.
func (at inView) use(read func(*fileBlock) error) error {
	err := faultless(func() error { return read(at.view.block(at.block)) })
	return errors.Join(err, at.view.release())
}

// findSession returns a session, or where the file has it, or neither if there is none. The view
// must be used, once.
func (m *Machine) findSession(key string) (x *pb.Session, at inView, err error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if m.failed != nil {
		return nil, inView{}, m.failed
	}
	n := m.index.find(key)
	if n == 0 {
		return nil, inView{}, nil
	}
	e := m.index.at(n)
	if e.revision == 0 {
		return nil, inView{}, nil
	}
	if x, known := m.sessionAboveFile(e); known {
		return x, inView{}, nil
	}
	view, err := m.viewFile()
	return nil, inView{e.place, view}, err
}

// unmap takes what was read of the file off what this process is said to have in memory. It stays
// in the cache of the file system, and comes back when it is read again.
func unmap(db *bolt.DB) {
	// The transaction keeps the mapping in its place: at another's this would destroy what is
	// there. An error changes nothing but that number.
	if tx, err := db.Begin(false); err == nil {
		unmapTx(tx)
		_ = tx.Rollback() // it was only read
	}
}

// unmapTx is unmap for who has a transaction already.
func unmapTx(tx *bolt.Tx) {
	_, _, _ = unix.Syscall(unix.SYS_MADVISE, tx.DB().Info().Data, uintptr(tx.Size()), unix.MADV_DONTNEED)
}

// unmap is unmap for the present file. The transaction begins while that is the present one: the
// file of a start is written to through another mapping later, and may then be larger than this
// one.
func (m *Machine) unmap() {
	m.mu.RLock()
	tx, err := m.db.Begin(false)
	m.mu.RUnlock()
	if err == nil {
		unmapTx(tx)
		_ = tx.Rollback() // it was only read
	}
}

// endView takes the shared view away. mu is held for writing.
func (m *Machine) endView() error {
	v := m.fileView.Swap(nil)
	if v == nil {
		return nil
	}
	return v.release()
}
