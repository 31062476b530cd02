// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"time"

	bolt "go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"
	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/state"
	"github.com/hastate/hastate/internal/storage/boltfile"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

var (
	// ErrDamaged: the state file cannot be used. It is never repaired in place.
	ErrDamaged = errors.New("state file is corrupt")
	// ErrNewerFormat: the state file was written by a newer program.
	ErrNewerFormat = errors.New("state file has a newer format")
	// ErrLocked: another process has the state file open.
	ErrLocked = errors.New("state file is in use by another process")
)

const (
	// newestVersion is the format of a state file from feature level 2 on: it adds the cluster
	// table. Files of a newer format are refused.
	newestVersion = 8
	// formatVersion is the format at feature level 1. Older files are upgraded to it.
	// Those of format 1 have no tally, and those before format 3 no age. Sessions stood under
	// their keys before format 4, and each under a number of its own in that. Blocks have no heads
	// in format 5, and formats before 7 know no rollouts.
	formatVersion = 7
	// headsVersion is the first format whose blocks of sessions have heads, as today's.
	headsVersion = 6
	// rolloutsVersion is the first format that has the rollouts table.
	rolloutsVersion = 7
	lockTimeout     = time.Second
	// mmapBytes is address space reserved for the file, which costs no memory. With a larger file a
	// flush waits until all who read have let go of the old mapping, and who begins to read waits
	// for the flush: while a snapshot is sent, nothing would be applied.
	mmapBytes = 1 << 40
	fileMode  = 0o600

	adviceDamaged = "to recover from the corruption, stop this node, move its whole data directory away, " +
		"remove the node from the cluster and let it join again; if no other node is left, restore a backup"
)

var (
	bucketNames = [state.TableCount][]byte{
		[]byte("sessions"), []byte("groups"), []byte("instances"), []byte("history"),
		[]byte("models"), []byte("aliases"), []byte("members"), []byte("rollouts"), []byte("cluster"),
	}
	bucketClients = []byte("clients")
	bucketMeta    = []byte("meta")
	keyMeta       = []byte("state")

	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// baseBuckets are the buckets of the tables that a file of formatVersion has.
func baseBuckets() [][]byte { return bucketNames[:state.TableCluster:state.TableCluster] }

// versionFor is the format of a file that holds a state with these settings.
func versionFor(settings *pb.ClusterSettings) uint32 {
	if settings == nil {
		return formatVersion
	}
	return newestVersion
}

// meta is the record that makes the other records of the file a state.
type meta struct {
	applied  uint64
	term     uint64
	revision uint64
	// age of the state, in milliseconds.
	age       uint64
	clusterID string
	// configuration is the newest raft.Configuration, encoded, and the index of
	// its entry.
	configuration      []byte
	configurationIndex uint64
	// tally is of all other records of the file.
	tally tally
	// nextBlock is the number of the first block of sessions that does not count: a flush
	// that did not end has left it.
	nextBlock uint64
	// version is the format of the file. encode writes at least formatVersion.
	version uint32
}

// complete reports whether the records that were found are those that were written.
func (m *meta) complete(found tally) error {
	if m.tally == found {
		return nil
	}
	return fmt.Errorf("%w: its %d records do not match the %d that were last written",
		ErrDamaged, found.records, m.tally.records)
}

const metaMagic = "hastate1"

// encode writes magic, version, the fields and a checksum over all of it.
func (m *meta) encode() []byte {
	b := []byte(metaMagic)
	b = binary.BigEndian.AppendUint32(b, max(m.version, formatVersion))
	for _, v := range []uint64{
		m.applied, m.term, m.revision, m.configurationIndex, m.tally.records, m.tally.sum, m.age, m.nextBlock,
	} {
		b = binary.BigEndian.AppendUint64(b, v)
	}
	b = binary.AppendUvarint(b, uint64(len(m.clusterID)))
	b = append(b, m.clusterID...)
	b = binary.AppendUvarint(b, uint64(len(m.configuration)))
	b = append(b, m.configuration...)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// decodeMeta reads what encode wrote.
func decodeMeta(b []byte) (meta, error) {
	const head = len(metaMagic) + 4
	if len(b) < head+4*8+4 || string(b[:len(metaMagic)]) != metaMagic {
		return meta{}, fmt.Errorf("%w: there is no meta record", ErrDamaged)
	}
	version := binary.BigEndian.Uint32(b[len(metaMagic):])
	if version > newestVersion {
		return meta{}, fmt.Errorf("%w: %d, this version supports formats up to %d: start a newer version",
			ErrNewerFormat, version, newestVersion)
	}
	body := b[:len(b)-4]
	sum := binary.BigEndian.Uint32(b[len(b)-4:])
	if crc32.Checksum(body, castagnoli) != sum {
		return meta{}, fmt.Errorf("%w: the checksum of the meta record is wrong", ErrDamaged)
	}
	var m meta
	rest := body[head:]
	fields := []*uint64{
		&m.applied, &m.term, &m.revision, &m.configurationIndex, &m.tally.records, &m.tally.sum, &m.age, &m.nextBlock,
	}
	m.version = version
	switch {
	case version < 2:
		fields = fields[:4]
	case version < 3:
		fields = fields[:6]
	case version < 5:
		fields = fields[:7]
	}
	if version == 0 || len(rest) < 8*len(fields) {
		return meta{}, fmt.Errorf("%w: the meta record does not parse", ErrDamaged)
	}
	for _, v := range fields {
		*v = binary.BigEndian.Uint64(rest)
		rest = rest[8:]
	}
	id, rest, okID := cutBytes(rest)
	conf, rest, okConf := cutBytes(rest)
	if !okID || !okConf || len(rest) != 0 {
		return meta{}, fmt.Errorf("%w: the meta record does not parse", ErrDamaged)
	}
	m.clusterID = string(id)
	m.configuration = append([]byte(nil), conf...)
	return m, nil
}

// cutBytes cuts length-prefixed bytes off b.
func cutBytes(b []byte) (v, rest []byte, valid bool) {
	n, w := binary.Uvarint(b)
	if w <= 0 || n > uint64(len(b)-w) {
		return nil, nil, false
	}
	return b[w : w+int(n)], b[w+int(n):], true
}

// contents is what a look through a state file has found.
type contents struct {
	meta          meta
	counts        state.Counts
	clients       map[uint64]*state.Writer
	answeredBytes int
	settings      *pb.ClusterSettings
	// index is nil if the file has an older format.
	index   *index
	journal journal
	// unchecked is the first block that was looked at as a whole; 0: all were.
	unchecked uint64
}

func boltOptions() *bolt.Options {
	return &bolt.Options{
		Timeout:        lockTimeout,
		FreelistType:   bolt.FreelistMapType,
		NoFreelistSync: true, // Rebuilt at open; writing it would dominate small flushes.
		// NoSync and NoGrowSync stay off: what a flush wrote must be on the disk.
	}
}

// openFile opens a state file that inspectFile has found good. open is that of bbolt's options.
func openFile(path string, open func(string, int, os.FileMode) (*os.File, error)) (*bolt.DB, error) {
	o := boltOptions()
	o.OpenFile = open
	o.InitialMmapSize = reservable(path)
	db, err := bolt.Open(path, fileMode, o)
	if err != nil {
		return nil, openError(path, err)
	}
	return db, settleFile(path, db)
}

// reservable is how much address space there is for a file, at most mmapBytes: a limit (ulimit -v)
// or the file system may allow less. As much again is left, for the memory of the process and for
// the next file.
func reservable(path string) int {
	file, err := os.Open(path)
	if err != nil {
		return 0 // bbolt will say so
	}
	defer func() { _ = file.Close() }() // only read
	most := mmapBytes
	if sockets.Substituted() {
		most /= 64 // a simulation runs all nodes in one process, which has 128 TiB
	}
	for size := most; size > 0; size /= 2 {
		if room, err := unix.Mmap(int(file.Fd()), 0, 2*size, unix.PROT_READ, unix.MAP_SHARED); err == nil {
			_ = unix.Munmap(room) // an error would leave it reserved, no more
			return size
		}
	}
	return 0
}

// settleFile makes durable what is in a state file that was opened; after an error it is closed.
// What can be read need not be on the disk: a process that was killed in a flush leaves it in the
// page cache. From now on it counts as flushed, and the log may be truncated in favour of it.
func settleFile(path string, db *bolt.DB) error {
	if err := db.Sync(); err != nil {
		return errors.Join(fmt.Errorf("sync state file %s: %w", path, err), db.Close())
	}
	unmap(db)
	return nil
}

func openError(path string, err error) error {
	switch {
	case errors.Is(err, berrors.ErrTimeout):
		return fmt.Errorf("open state file %s: %w: is another hanode running on this data directory?", path, ErrLocked)
	case fsutil.FromHost(err), errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("open state file %s: %w", path, err)
	}
	return fmt.Errorf("open state file %s: %w: %w: %s", path, ErrDamaged, err, adviceDamaged)
}

// createFile makes an empty state file.
func createFile(path string) error {
	return makeFile(path, func(db *bolt.DB) error {
		return db.Update(func(tx *bolt.Tx) error { return tx.Bucket(bucketMeta).Put(keyMeta, (&meta{}).encode()) })
	})
}

// newPath is where the file of a path is made.
func newPath(path string) string { return path + ".new" }

// makeFile makes a state file with what fill writes into its buckets.
func makeFile(path string, fill func(*bolt.DB) error) error {
	return buildFile(path, func(db *bolt.DB) error {
		err := db.Update(func(tx *bolt.Tx) error {
			for _, name := range append(baseBuckets(), bucketClients, bucketMeta) {
				if _, err := tx.CreateBucket(name); err != nil {
					return fmt.Errorf("create bucket %s: %w", name, err)
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
		return fill(db)
	})
}

// buildFile makes a state file with all that fill writes. It appears under its name
// only when it is complete, so that a short file is always a damaged one.
func buildFile(path string, fill func(*bolt.DB) error) error {
	if err := buildAside(path, fill); err != nil {
		return err
	}
	return install(newPath(path), path)
}

// buildAside makes the file that is to replace the one at path. After an error there is none.
func buildAside(path string, fill func(*bolt.DB) error) error {
	temp := newPath(path)
	if err := removeStale(temp); err != nil {
		return err
	}
	db, err := bolt.Open(temp, fileMode, boltOptions())
	if err != nil {
		return fmt.Errorf("create state file %s: %w", path, err)
	}
	err = fill(db)
	if err = errors.Join(err, db.Close()); err != nil {
		return errors.Join(fmt.Errorf("create state file %s: %w", path, err), removeStale(temp))
	}
	return nil
}

// install puts a synced file under its name, for ever.
func install(temp, path string) error {
	if err := os.Rename(temp, path); err != nil {
		return fmt.Errorf("install state file: %w", err)
	}
	return fsutil.SyncDir(filepath.Dir(path))
}

func removeStale(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove stale file: %w", err)
	}
	return nil
}

// verify checks what bbolt takes for granted of the pages of a state file. If it is quick it
// returns what verifyQuickly does.
func verify(path string, quick bool) (*readBlocks, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // only read
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if quick {
		return verifyQuickly(boltfile.Disk{File: f}, info.Size())
	}
	return nil, boltfile.Verify(boltfile.Disk{File: f}, info.Size(), func(_, _ []byte) error { return nil })
}

// inspectFile looks through a whole state file, read-only. bbolt trusts its
// pages and panics, loses records, or never comes to an end, when they are wrong,
// in goroutines of its own if the file is open for writing: so this goes first. A file of more than
// quickBytes is looked through quickly: see inspect.
func inspectFile(path string, quickBytes int64) (c contents, err error) {
	o := boltOptions()
	o.ReadOnly = true
	info, err := os.Stat(path)
	if err != nil {
		return contents{}, fmt.Errorf("open state file: %w", err)
	}
	if info.Size() == 0 {
		return contents{}, openError(path, errors.New("the file is empty"))
	}
	// A file that is too short faults when it is read through its mapping.
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = openError(path, fmt.Errorf("%v", p))
			c = contents{}
		}
	}()
	db, err := bolt.Open(path, fileMode, o)
	if err != nil {
		return contents{}, openError(path, err)
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	read, err := verify(path, info.Size() > quickBytes)
	if err != nil {
		return contents{}, openError(path, err)
	}
	tx, err := db.Begin(false)
	if err != nil {
		return contents{}, openError(path, err)
	}
	defer func() { err = errors.Join(err, tx.Rollback()) }()
	c, err = inspect(tx, read)
	if err != nil {
		if !errors.Is(err, ErrDamaged) {
			return contents{}, fmt.Errorf("open state file %s: %w", path, err)
		}
		return contents{}, fmt.Errorf("open state file %s: %w: %s", path, err, adviceDamaged)
	}
	return c, nil
}
