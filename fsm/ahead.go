// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"os"
	"sync"
	"sync/atomic"

	bolt "go.etcd.io/bbolt"

	"github.com/hastate/hastate/internal/state"
	"github.com/hastate/hastate/internal/storage/boltfile"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// fewReads: if an entry needs fewer sessions they are read when it is applied.
	fewReads = 16
	// sampled is how many of them tell whether the others are in memory.
	sampled = 4
	// readersAhead is how many sessions the disk is asked for at a time.
	readersAhead = 32
	// maxAheadBytes bounds what is read for one entry. It has to be in memory still when that is
	// applied.
	maxAheadBytes = 64 << 20
	// partBytes is how much is read at once.
	partBytes = 32 << 10
)

// named is an operation on a session.
type named interface {
	GetGroup() string
	GetId() string
}

// sessionsRead are the operations of an entry that need the session as it is. Others know enough of
// it from the index.
func sessionsRead(entry *pb.Entry) (ops []named) {
	for _, cmd := range entry.GetCommands() {
		for _, op := range cmd.GetSessions().GetOps() {
			switch o := op.GetOp().(type) {
			case *pb.SessionOp_Append:
				ops = append(ops, o.Append)
			case *pb.SessionOp_Touch:
				ops = append(ops, o.Touch)
			}
		}
	}
	return ops
}

// readAhead has the disk read the sessions that an entry needs and that are in the state file
// alone, many at a time, if that has left the memory of the host, as it does when a model server
// reads its weights. Otherwise the disk is waited for once or twice for each, while nothing else
// can be applied or read, no lease either. It changes nothing, and nobody relies on it.
func (m *Machine) readAhead(entry *pb.Entry) {
	ops := sessionsRead(entry)
	if len(ops) < fewReads {
		return
	}
	places, tx := m.onlyInFile(ops)
	if tx == nil {
		return // there are few, or who needs the file finds out what is wrong with it
	}
	defer func() { _ = tx.Rollback() }() // it was only read
	file, err := os.Open(m.opts.Path)
	if err != nil {
		return
	}
	defer func() { _ = file.Close() }() // only read
	a := ahead{tx: tx, disk: boltfile.Disk{File: file}, bucket: boltfile.Bucket{PageSize: tx.DB().Info().PageSize}}
	err = faultless(func() error {
		a.bucket.Root = uint64(tx.Bucket(bucketNames[state.TableSessions]).Root())
		return nil
	})
	if err != nil || !a.disk.Tells() {
		return // to read all each time would take longer, mostly
	}
	for i := range sampled {
		if !a.inMemory(places[i*len(places)/sampled]) {
			a.read(places)
			return
		}
	}
}

// onlyInFile returns where the file has those sessions that are nowhere else, and a transaction
// that keeps them there. Who has that must not wait for mu: others may hold mu and wait for the
// file, which bbolt maps anew when all transactions have ended. tx is nil if there are few.
func (m *Machine) onlyInFile(ops []named) (places []place, tx *bolt.Tx) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	for _, op := range ops {
		n := m.index.find(state.PairKey(op.GetGroup(), op.GetId()))
		if n == 0 {
			continue
		}
		e := m.index.at(n)
		if _, known := m.sessionAboveFile(e); !known && e.place != (place{}) {
			places = append(places, e.place)
		}
	}
	if len(places) < fewReads {
		return nil, nil
	}
	tx, err := m.db.Begin(false)
	if err != nil {
		return nil, nil
	}
	return places, tx
}

// ahead reads the state file past bbolt and its mapping, while a transaction keeps the pages in
// their places.
type ahead struct {
	tx     *bolt.Tx
	disk   boltfile.Disk
	bucket boltfile.Bucket
}

// find returns where a session begins in the file, false if it cannot be found by read.
func (a *ahead) find(at place, read func(b []byte, off int64) bool) (off int64, found bool) {
	bucket := a.bucket
	bucket.Read = read
	off, found = bucket.Find(numberBytes(at.block))
	return off + int64(at.offset), found
}

// inMemory reports whether a session can be read without the disk. Its first page tells of the
// others.
func (a *ahead) inMemory(at place) bool {
	// ReadCached alone starts a read, and succeeds if the disk finishes it before this thread runs
	// again.
	cached := func(b []byte, off int64) bool {
		return boltfile.InPageCache(a.tx, off, len(b)) && a.disk.ReadCached(b, off)
	}
	off, found := a.find(at, cached)
	return found && cached(make([]byte, min(int(at.bytes), a.bucket.PageSize)), off)
}

// read waits until the disk has read all sessions, or as many as there is room for.
func (a *ahead) read(places []place) {
	var next, bytes atomic.Int64
	var readers sync.WaitGroup
	for range min(readersAhead, len(places)) {
		readers.Go(func() {
			part := make([]byte, partBytes)
			wait := func(b []byte, off int64) bool {
				_, err := a.disk.ReadAt(b, off)
				return err == nil
			}
			for i := next.Add(1); i <= int64(len(places)) && bytes.Load() < maxAheadBytes; i = next.Add(1) {
				off, found := a.find(places[i-1], wait)
				size := int64(places[i-1].bytes)
				bytes.Add(size)
				for found && size > 0 {
					n := min(size, partBytes)
					found = wait(part[:n], off)
					off += n
					size -= n
				}
			}
		})
	}
	readers.Wait()
}
