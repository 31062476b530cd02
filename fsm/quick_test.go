// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestAQuickLookFindsTheSame as one at the whole file, of blocks whose heads are longer than what
// is read of them at first.
func TestAQuickLookFindsTheSame(t *testing.T) {
	path := filepath.Join(memoryDir(t), "state.db")
	options := quiet(path)
	options.flushStep = 0 // long blocks
	m := open(t, options)
	for i := range 8000 {
		must(t, m, put("g", fmt.Sprintf("a session with a long name %04d", i), "v"))
		if i%2000 == 1999 {
			must(t, m, sessions(opDelete(deletion("g", fmt.Sprintf("a session with a long name %04d", i/2)))))
			flush(t, m)
		}
	}
	closeMachine(t, m)
	whole, err := inspectFile(path, math.MaxInt64)
	if err != nil {
		t.Fatal(err)
	}
	quick, err := inspectFile(path, 0)
	if err != nil {
		t.Fatal(err)
	}
	if whole.journal.next <= 8 {
		t.Errorf("%d blocks of 4 flushes: none of them was full", whole.journal.next-1)
	}
	if whole.unchecked != 0 || quick.unchecked != quick.meta.nextBlock {
		t.Errorf("%d and %d blocks are left to check", whole.unchecked, quick.unchecked)
	}
	if !reflect.DeepEqual(quick.journal, whole.journal) ||
		quick.counts.Sessions["g"] != 7996 ||
		whole.counts.Sessions["g"] != 7996 {
		t.Errorf("%+v with %d sessions, want %+v with 7996", quick.journal, quick.counts.Sessions["g"], whole.journal)
	}
	if !maps.Equal(knownSessions(quick.index), knownSessions(whole.index)) {
		t.Error("other sessions")
	}
}

// TestBlocksOfOtherLengths than they say, whose checksums are right: a quick look finds them, and
// so does one at the whole file. None ends in a panic.
func TestBlocksOfOtherLengths(t *testing.T) {
	path := filepath.Join(memoryDir(t), "state.db")
	m := open(t, quiet(path))
	must(t, m, put("g", "s", "v"))
	flush(t, m)
	next := m.journal.next
	closeMachine(t, m)
	db, err := bolt.Open(path, fileMode, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	first := numberBytes(next - 1)
	var records, heads []byte
	err = db.View(func(tx *bolt.Tx) error {
		block := slices.Clone(tx.Bucket(bucketNames[state.TableSessions]).Get(first))
		length := len(block) - int(headsBytes(block))
		records, heads = block[:length], block[length:len(block)-headsTrailer-sumBytes]
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	long := appendHeads(slices.Clip(records), first, heads)
	binary.BigEndian.PutUint32(long[len(long)-headsTrailer:], uint32(len(long)))
	for _, c := range []struct {
		name       string
		key, value []byte
		want       error
	}{
		{"as it was", first, appendHeads(slices.Clip(records), first, heads), nil},
		{"of a flush that did not end", numberBytes(next), nil, nil},
		{"without a trailer", first, make([]byte, headsTrailer-1), ErrDamaged},
		{"heads longer than the block", first, long, ErrDamaged},
		{"heads cut off", first, appendHeads(slices.Clip(records), first, heads[:len(heads)-1]), ErrDamaged},
		{"a record cut off", first, appendHeads(slices.Clip(records[1:]), first, heads), ErrDamaged},
		{"a short number", first[:1], appendHeads(slices.Clip(records), first[:1], heads), ErrDamaged},
	} {
		err := db.Update(func(tx *bolt.Tx) error {
			return tx.Bucket(bucketNames[state.TableSessions]).Put(c.key,
				sealed(state.TableSessions, string(c.key), c.value))
		})
		if err != nil {
			t.Fatal(err)
		}
		info, err := file.Stat()
		if err != nil {
			t.Fatal(err)
		}
		_, quick := verifyQuickly(file, info.Size())
		whole := db.View(func(tx *bolt.Tx) error {
			_, err := inspect(tx, nil)
			return err
		})
		if !errors.Is(quick, c.want) || !errors.Is(whole, c.want) {
			t.Errorf("%s: a quick look finds %v, one at all %v", c.name, quick, whole)
		}
	}
}

// TestRoomForWhatTheFileCanHave: the first block may be full and all that follow have one session
// each. Room for as many in each of them would be hundreds of megabytes at the start of a node with
// a thousand sessions.
func TestRoomForWhatTheFileCanHave(t *testing.T) {
	path := filepath.Join(memoryDir(t), "state.db")
	m := open(t, Options{Path: path, FlushInterval: time.Hour})
	defer closeMachine(t, m)
	for i := range 500 {
		must(t, m, put("g", fmt.Sprintf("s%03d", i), "v"))
	}
	flush(t, m)
	err := m.db.View(func(tx *bolt.Tx) error {
		number, block := tx.Bucket(bucketNames[state.TableSessions]).Cursor().First()
		read := newReadBlocks(100_000)
		if err := read.add(number, block, int64(len(block))); err != nil {
			return err
		}
		room := len(read.sessions.index.entries) * chunkEntries
		if room < 500 || room > 100_000 {
			t.Errorf("room for %d sessions, in a file of %d bytes", room, tx.Size())
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// TestLargeIndex has enough sessions for all that a small index goes without: they are written
// over, deleted, swept, and found again by a start.
func TestLargeIndex(t *testing.T) {
	const count, perEntry = 24 << 10, 512
	options := Options{Path: filepath.Join(memoryDir(t), "state.db"), FlushInterval: time.Hour, slack: 1, quickBytes: 1}
	m := open(t, options)
	defer func() { closeMachine(t, m) }()
	groupOf, want := func(i int) string { return fmt.Sprint("g", i%3) }, map[int]string{}
	for round := range 4 {
		var cmds []*pb.Command
		for i := range count {
			switch (i + round) % 7 {
			case 3, 4: // It stays as it is.
			case 1:
				cmds = append(cmds, sessions(&pb.SessionOp{
					Op: &pb.SessionOp_Delete{Delete: &pb.DeleteRequest{Group: groupOf(i), Id: fmt.Sprint(i)}},
				}))
				delete(want, i)
			default:
				want[i] = fmt.Sprint(round, i)
				cmds = append(cmds, put(groupOf(i), fmt.Sprint(i), want[i]))
			}
		}
		for some := range slices.Chunk(cmds, perEntry) {
			must(t, m, some...)
		}
		flush(t, m)
	}
	counted, before := m.state.Counts.Sessions, *m.journal
	closeMachine(t, m)
	m = open(t, options)
	if before.swept == 0 || m.journal.live != before.live || !maps.Equal(m.state.Counts.Sessions, counted) {
		t.Errorf("%+v with %v, before the start %+v with %v", *m.journal, m.state.Counts.Sessions, before, counted)
	}
	for i := range count {
		if x, _, err := m.Session(groupOf(i), fmt.Sprint(i)); err != nil || string(x.GetValue()) != want[i] {
			t.Fatalf("session %d: %v, %v, want %q", i, x, err, want[i])
		}
	}
}
