// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// listed are the values of all sessions of group g, by id, read as pages and one by one.
func listed(t *testing.T, m *Machine) map[string]string {
	t.Helper()
	all := map[string]string{}
	q := SessionQuery{Group: "g", Limit: 7}
	for {
		page, err := m.Sessions(q)
		if err != nil {
			t.Fatal(err)
		}
		for _, x := range page.Sessions {
			all[x.GetId()] = string(x.GetValue())
			one, found, err := m.Session("g", x.GetId())
			if !found || err != nil || string(one.GetValue()) != all[x.GetId()] {
				t.Fatalf("session %s: %v %v %v", x.GetId(), one, found, err)
			}
		}
		if page.Next == "" {
			return all
		}
		q.After = page.Next
	}
}

// TestJournal: whatever is written, deleted and flushed, the file gives back what counts, to
// those as well who read it while a flush changes it, and after each restart; and it does
// not grow above twice that.
func TestJournal(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rnd := rand.New(rand.NewPCG(seed, 2))
	options := quiet(filepath.Join(memoryDir(t), "state.db"))
	model := map[string]string{}
	var m *Machine
	// The file is new when this is called, and what the Machine knows of it is not.
	options.commit = func(_ *bolt.DB, tx *bolt.Tx) error {
		if err := tx.Commit(); err != nil {
			return err
		}
		if got := listed(t, m); !maps.Equal(got, model) {
			t.Errorf("during a flush: %d sessions, want %d", len(got), len(model))
		}
		if m.fileView.Load() != nil {
			t.Error("the file is written to while somebody reads it for longer")
		}
		return nil
	}
	m = open(t, options)
	defer func() { closeMachine(t, m) }()
	for round := range 150 {
		for range rnd.IntN(60) {
			id := fmt.Sprintf("s%02d", rnd.IntN(100))
			if rnd.IntN(3) == 0 {
				delete(model, id)
				must(t, m, sessions(opDelete(deletion("g", id))))
				continue
			}
			model[id] = strings.Repeat(fmt.Sprint(round), 1+rnd.IntN(300))
			must(t, m, sessions(opPut(&pb.PutRequest{
				Session: &pb.Session{Group: "g", Id: id, Value: []byte(model[id]), TtlMs: rnd.Uint64N(2)},
			})))
		}
		before := m.journal
		flush(t, m)
		if m.journal != before { // there was something to write
			checkJournal(t, m, before)
		}
		if rnd.IntN(10) == 0 {
			before := m
			closeMachine(t, m)
			m = open(t, options)
			got, want := knownSessions(m.index), knownSessions(before.index)
			if !maps.Equal(got, want) || !reflect.DeepEqual(m.state.Counts, before.state.Counts) {
				t.Fatalf("a restart finds %v %v, want %v %v", got, m.state.Counts, want, before.state.Counts)
			}
		}
		if got := listed(t, m); !maps.Equal(got, model) {
			t.Fatalf("round %d: %d sessions, want %d", round, len(got), len(model))
		}
	}
}

// checkJournal compares what a journal says of the file with the file.
func checkJournal(t *testing.T, m *Machine, before *journal) {
	t.Helper()
	j := m.journal
	// left is what the next flush does not remove.
	var bytes, live, left, doomed int64
	err := m.db.View(func(tx *bolt.Tx) error {
		return tx.Bucket(bucketNames[state.TableSessions]).ForEach(func(k, v []byte) error {
			bytes += int64(len(v))
			if binary.BigEndian.Uint64(k) < j.swept {
				doomed += int64(len(v))
			}
			return eachHead(k, v, int64(len(v)), func(f *foundHead) {
				if f.block < before.swept || f.block >= j.next {
					t.Errorf("block %d: those below %d were swept before, the next is %d",
						f.block, before.swept, j.next)
				}
				if f.block >= j.swept {
					left += int64(f.bytes)
				}
				if n := m.index.find(string(f.key)); n != 0 && m.index.at(n).place == f.place {
					live += int64(f.bytes)
				}
				checkHead(t, v, *f)
			})
		})
	})
	if err != nil || bytes != j.bytes || live != j.live || doomed != j.doomed {
		t.Errorf("the file has %d bytes, %d count and %d go next; the index says %d, %d, %d: %v",
			bytes, live, doomed, j.bytes, j.live, j.doomed, err)
	}
	if left > 2*live+m.opts.slack {
		t.Errorf("%d bytes are left of which %d count", left, live)
	}
	x := m.index
	entries := 0
	for n := uint32(1); n <= x.used; n++ {
		e := x.at(n)
		if e.name.length == 0 {
			continue // free
		}
		entries++
		if e.revision == 0 || e.place == (place{}) || e.block < j.swept || e.above != [2]uint32{} {
			t.Errorf("after a flush, session %q has %+v; blocks below %d are swept", x.key(n), *e, j.swept)
		}
	}
	if n := m.state.Counts.Tables[state.TableSessions]; n != entries {
		t.Errorf("%d sessions, %d entries", n, entries)
	}
	checkSurvivors(t, j, x)
}

// checkHead compares what a block says of a record with the record.
func checkHead(t *testing.T, block []byte, f foundHead) {
	t.Helper()
	r, rest, valid := cutSession(block[f.offset:][:f.bytes])
	var h head
	var mortal bool
	var err error
	if len(r.rec) > 0 {
		h, mortal, err = readHead(r.rec)
	}
	if !valid || len(rest) > 0 || err != nil || string(r.key) != string(f.key) || h != f.head || mortal != f.mortal {
		t.Errorf("a block says %+v of %q with %+v %v, %v", f, r.key, h, mortal, err)
	}
}

// uncounted are the blocks that a flush has left that did not end.
func uncounted(t *testing.T, m *Machine) (blocks int) {
	t.Helper()
	err := m.db.View(func(tx *bolt.Tx) error {
		at, err := decodeMeta(tx.Bucket(bucketMeta).Get(keyMeta))
		cur := tx.Bucket(bucketNames[state.TableSessions]).Cursor()
		for k, _ := cur.Seek(numberBytes(at.nextBlock)); k != nil; k, _ = cur.Next() {
			blocks++
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return blocks
}

// TestAFlushThatDidNotEndDoesNotCount, neither at the next start nor after later flushes.
func TestAFlushThatDidNotEndDoesNotCount(t *testing.T) {
	options := quiet(filepath.Join(memoryDir(t), "state.db"))
	broken := options
	broken.Halt = func(error) {}
	var left int
	broken.commit = func(_ *bolt.DB, tx *bolt.Tx) error {
		left--
		if left < 0 {
			return errors.Join(errors.New("the power went"), tx.Rollback())
		}
		return tx.Commit()
	}
	m := open(t, broken)
	write := func(n int, value string) {
		for i := range n {
			must(t, m, put("g", fmt.Sprint("s", i), strings.Repeat(value, 300)))
		}
	}
	write(20, "old")
	must(t, m, put("g", "deleted later", "x"))
	left = 100
	flush(t, m)
	before := hashOf(t, m)
	must(t, m, sessions(opDelete(deletion("g", "deleted later"))))
	write(30, "lost")
	left = 5
	if err := m.flush(); err == nil {
		t.Fatal("the flush ended")
	}
	_ = m.Close() // it halted
	m = open(t, options)
	if n := uncounted(t, m); n < 3 {
		t.Fatalf("%d blocks are left of the flush: it shows nothing", n)
	}
	if hashOf(t, m) != before {
		t.Error("what a flush has written that did not end counts")
	}
	must(t, m, put("g", "new", "x"))
	after := hashOf(t, m)
	closeMachine(t, m)
	m = open(t, options)
	defer func() { closeMachine(t, m) }()
	if n := uncounted(t, m); n != 0 {
		t.Errorf("%d blocks are left", n)
	}
	if hashOf(t, m) != after {
		t.Error("what a flush has written that did not end counts after the next one")
	}
}

// TestJournalKeepsUp: flushes that each write more than sweepBytes, as under overload, do not
// let the file grow for ever.
func TestJournalKeepsUp(t *testing.T) {
	path := filepath.Join(memoryDir(t), "state.db")
	if err := createFile(path); err != nil {
		t.Fatal(err)
	}
	db, err := bolt.Open(path, 0o600, &bolt.Options{NoSync: true})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	const sessions = 12
	rec, err := state.EncodeRecord(&pb.Session{
		Revision:       1,
		CreateRevision: 1,
		Value:          make([]byte, sweepBytes/sessions+1<<20),
	})
	if err != nil {
		t.Fatal(err)
	}
	j := &journal{next: 1}
	x := newIndex()
	for i := range sessions {
		x.add(fmt.Sprint(i))
	}
	var counted tally
	for range 12 {
		next := &journal{}
		*next = *j
		w := &journalWriter{
			before:  j,
			next:    next,
			tally:   &counted,
			index:   x,
			lock:    &sync.Mutex{},
			entries: x.entries,
			others:  map[uint32]uint32{},
		}
		err := db.Update(func(tx *bolt.Tx) error {
			w.in(tx)
			for i := range sessions {
				if err := w.put(uint32(i+1), []byte(fmt.Sprint(i)), rec); err != nil {
					return err
				}
			}
			return w.clean(1)
		})
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range w.placed {
			x.at(p.n).place = p.place
		}
		j = next
		if j.bytes > 3*j.live {
			t.Fatalf("the file has %d MiB, of which %d count", j.bytes>>20, j.live>>20)
		}
	}
}

// TestFlush_WritesSessionsOnce: bbolt does not write those of one transaction again with the next.
// What pads a file for that is swept, sent to others and read by either kind of start as other
// blocks are.
func TestFlush_WritesSessionsOnce(t *testing.T) {
	options := quiet(filepath.Join(memoryDir(t), "state.db"))
	options.flushStep = 3 * padBytes
	m := open(t, options)
	defer func() { closeMachine(t, m) }()
	write := func(value string) {
		for i := range 200 {
			must(t, m, put("g", fmt.Sprint(i), strings.Repeat(value, 20<<10)))
		}
		before := m.journal
		flush(t, m)
		checkJournal(t, m, before)
	}
	write("a")
	if stats := m.db.Stats(); stats.TxStats.GetPageAlloc() > m.journal.live+m.journal.live/4 {
		t.Errorf("%d bytes were written for %d of sessions", stats.TxStats.GetPageAlloc(), m.journal.live)
	}
	for _, quick := range []int64{quickBytes, 1} {
		write("b")
		write("c")
		want := hashOf(t, m)
		closeMachine(t, m)
		options.quickBytes = quick
		if m = open(t, options); hashOf(t, m) != want {
			t.Errorf("a start that is quick from %d bytes on finds another state", quick)
		}
	}
	stream, err := m.BeginStream()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := stream.WriteTo(io.Discard); errors.Join(err, stream.Close()) != nil {
		t.Errorf("the state cannot be sent: %v", err)
	}
}

// TestFlush_BlocksOfSmallSessions have no more of them than a sweep may go through at once.
func TestFlush_BlocksOfSmallSessions(t *testing.T) {
	m := open(t, Options{Path: filepath.Join(memoryDir(t), "state.db"), FlushInterval: time.Hour})
	defer func() { closeMachine(t, m) }()
	var puts []*pb.Command
	for i := range 5000 {
		puts = append(puts, put("g", fmt.Sprintf("session-%012d", i), "v"))
	}
	must(t, m, puts...)
	flush(t, m)
	inBlock := map[uint64]int{}
	for n := range m.index.used {
		inBlock[m.index.at(n+1).block]++
	}
	if most := slices.Max(slices.Collect(maps.Values(inBlock))); most > 2500 {
		t.Errorf("a block has %d sessions", most)
	}
}

// TestASessionComesBackDuringAFlush that goes through a block with its old record: its entry is
// newer than the flush.
func TestASessionComesBackDuringAFlush(t *testing.T) {
	options := quiet(filepath.Join(memoryDir(t), "state.db"))
	during := func() {}
	options.commit = func(_ *bolt.DB, tx *bolt.Tx) error {
		err := tx.Commit()
		now := during
		during = func() {}
		now()
		return err
	}
	m := open(t, options)
	defer func() { closeMachine(t, m) }()
	m.opts.slack = 1 << 20 // nothing is swept yet
	must(t, m, put("g", "first", strings.Repeat("v", 65536)), put("g", "back", strings.Repeat("v", 65000)))
	flush(t, m)
	must(t, m, sessions(opDelete(deletion("g", "back")), opDelete(deletion("g", "first"))))
	flush(t, m)
	m.opts.slack = 1
	for i := range 20 {
		must(t, m, put("g", fmt.Sprint("a", i), strings.Repeat("x", 500)))
	}
	during = func() {
		for i := range chunkEntries {
			must(t, m, put("g", fmt.Sprint("b", i), "x"))
		}
		must(t, m, put("g", "back", "again"))
	}
	flush(t, m)
	if x, _, err := m.Session("g", "back"); err != nil || string(x.GetValue()) != "again" {
		t.Errorf("%v, %v", x, err)
	}
}

// TestReadHead reads what proto has written.
func TestReadHead(t *testing.T) {
	x := &pb.Session{
		Group:          "g",
		Id:             "s",
		Owner:          "o",
		Value:          []byte("v"),
		Labels:         map[string]string{"a": "b"},
		Epoch:          3,
		TtlMs:          4,
		Revision:       500,
		CreateRevision: 400,
		WrittenAgeMs:   7,
	}
	b, err := state.EncodeRecord(x)
	if err != nil {
		t.Fatal(err)
	}
	if h, mortal, err := readHead(b); err != nil || h != headOf(x) || !mortal {
		t.Errorf("%+v %v %v", h, mortal, err)
	}
	if _, _, err := readHead(b[:len(b)-1]); !errors.Is(err, ErrDamaged) {
		t.Errorf("cut: %v", err)
	}
}

// BenchmarkOpen opens a file with many sessions of 1 KiB, as a node does that starts.
func BenchmarkOpen(b *testing.B) {
	const sessions, perEntry = 300_000, 1000
	path := filepath.Join(b.TempDir(), "state.db")
	m := open(b, Options{Path: path})
	value := make([]byte, 1024)
	for i := range sessions / perEntry {
		cmds := make([]*pb.Command, perEntry)
		for j := range cmds {
			cmds[j] = put("g", fmt.Sprintf("session-%07d", (i*perEntry+j)*7919%1_000_003), string(value))
		}
		applyAt(b, m, uint64(i+1), cmds...)
	}
	closeMachine(b, m)
	for b.Loop() {
		m := open(b, Options{Path: path})
		b.StopTimer()
		closeMachine(b, m)
		b.StartTimer()
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/sessions, "ns/session")
}

// BenchmarkSession reads sessions of 1 KiB in this process, from all processors: what was written
// lately, and what is in the file alone.
func BenchmarkSession(b *testing.B) {
	const sessions = 10_000
	m := open(b, quiet(filepath.Join(b.TempDir(), "state.db")))
	defer func() { closeMachine(b, m) }()
	value := strings.Repeat("v", 1024)
	for i := range sessions {
		must(b, m, put("g", fmt.Sprint(i), value))
	}
	read := func(b *testing.B) {
		b.Helper()
		b.RunParallel(func(p *testing.PB) {
			for i := rand.IntN(sessions); p.Next(); i = (i + 7919) % sessions {
				x, found, err := m.Session("g", strconv.Itoa(i))
				if !found || err != nil || len(x.GetValue()) < len(value) {
					b.Errorf("session %d: %v %v", i, found, err)
					return
				}
			}
		})
		b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "reads/s")
	}
	b.Run("lately", read)
	flush(b, m)
	b.Run("file", read)
}
