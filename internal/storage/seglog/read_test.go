// SPDX-License-Identifier: Apache-2.0

package seglog

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/testutil/wait"
)

// TestRead_Later goes on with a log before its older segments were read, or while they are.
func TestRead_Later(t *testing.T) {
	t.Parallel()
	rnd := seeded(t)
	dir, m := filepath.Join(t.TempDir(), "log"), newModel()
	unread := 0
	for round := range 60 {
		l := open(t, dir)
		held := round%2 == 0
		if held {
			l.loading.Lock()
		}
		l.mu.RLock()
		unread += l.unread
		l.mu.RUnlock()
		for range 20 {
			m.step(t, l, rnd)
		}
		if held {
			l.loading.Unlock()
		}
		got, want := dump(t, l), m.dump()
		if got != want {
			t.Fatalf("round %d:\n%s\nwant:\n%s", round, got, want)
		}
		shut(t, l)
	}
	if unread < 60 {
		t.Errorf("only %d segments were left for later: the test shows little", unread)
	}
}

// TestRead_CompactionFreesSegments: those that were there at the start, too, with entries that were
// removed or replaced before it.
func TestRead_CompactionFreesSegments(t *testing.T) {
	for _, atOnce := range []int64{0, 1} {
		dir := filepath.Join(t.TempDir(), "log")
		l := open(t, dir)
		for i := range uint64(60) {
			next := i + 1 - i/20*5 // some are written twice
			if err := l.Store([]*raft.Log{{Index: next, Term: 1, Data: make([]byte, 9000)}}); err != nil {
				t.Fatal(err)
			}
		}
		if err := l.Delete(1, 3); err != nil {
			t.Fatal(err)
		}
		shut(t, l)
		l, err := openChecked(dir, atOnce)
		if err != nil {
			t.Fatal(err)
		}
		used := func() int {
			l.mu.RLock()
			defer l.mu.RUnlock()
			return len(l.segments)
		}
		if n := used(); n < 5 {
			t.Fatalf("there are only %d segments: the test shows nothing", n)
		}
		if err := l.Delete(1, l.Stored().Last()); err != nil {
			t.Fatal(err)
		}
		if n := used(); n > 1 {
			t.Errorf("%d bytes at once: %d segments are kept, and only one is written to", atOnce, n)
		}
		shut(t, l)
	}
}

// TestRead_CompactionBeforeTheCheck: what was removed while segments were unread is given up when
// they were read. Until then the log counts as large as it may be, so that it is compacted in time.
func TestRead_CompactionBeforeTheCheck(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "log")
	l := open(t, dir)
	for i := range uint64(60) {
		if err := l.Store([]*raft.Log{{Index: i + 1, Term: 1, Data: make([]byte, 9000)}}); err != nil {
			t.Fatal(err)
		}
	}
	shut(t, l)
	l = open(t, dir)
	l.loading.Lock()
	size, err := l.Bytes(), l.Delete(1, 60)
	l.loading.Unlock()
	if size < 60*9000 || err != nil {
		t.Errorf("%d bytes, %v", size, err)
	}
	wait.Until(t, time.Minute, func() error {
		l.mu.RLock()
		defer l.mu.RUnlock()
		if n := len(l.segments); n > 1 {
			return fmt.Errorf("%d segments are kept", n)
		}
		return nil
	})
}

// TestRead_ALostEntryIsDamage: raft takes an entry that is not found for one that was compacted.
func TestRead_ALostEntryIsDamage(t *testing.T) {
	first := newPaper(2).next(head(header{segment: 2, stored: IndexSet{{First: 1, Last: 1}}})).next(ent(2, 10))
	second := newPaper(3).next(head(header{segment: 3, before: first.end, stored: IndexSet{{First: 1, Last: 2}}}))
	dir := filepath.Join(t.TempDir(), "log")
	lay(t, dir, map[string][]byte{fileName(2): first.bytes, fileName(3): second.bytes})
	l := open(t, dir)
	for range 2 {
		if err := l.Entry(1, new(raft.Log)); !errors.Is(err, ErrDamaged) {
			t.Errorf("entry 1 was in the segment that is lost: %v", err)
		}
	}
}

// TestRead_DamageIsFoundLater: the log says so, serves nothing wrong, and is refused when it is
// opened again.
func TestRead_DamageIsFoundLater(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "log")
	l := open(t, dir)
	for i := range uint64(40) {
		if err := l.Store([]*raft.Log{{Index: i + 1, Term: 1, Data: bytes.Repeat([]byte{1}, 9000)}}); err != nil {
			t.Fatal(err)
		}
	}
	shut(t, l)
	path := filepath.Join(dir, fileName(2))
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	bad := bytes.Clone(good)
	bad[len(bad)/2] ^= 1
	if err := os.WriteFile(path, bad, fileMode); err != nil {
		t.Fatal(err)
	}
	damaged := make(chan error, 2)
	opts := Options{Dir: dir, SegmentBytes: minSegmentBytes, AtOnce: 1, Damaged: func(err error) { damaged <- err }}
	if l, err = Open(opts); err != nil {
		t.Fatal(err)
	}
	if err := <-damaged; !errors.Is(err, ErrDamaged) {
		t.Error(err)
	}
	var e raft.Log
	if err := l.Entry(1, &e); !errors.Is(err, ErrDamaged) {
		t.Errorf("an entry before the damage: %v", err)
	}
	if err := l.Entry(40, &e); err != nil {
		t.Errorf("an entry after the damage: %v", err)
	}
	shut(t, l)
	if len(damaged) > 0 {
		t.Error("it was told twice")
	}
	for range 2 {
		if l, err := Open(opts); !errors.Is(err, ErrDamaged) {
			if err == nil {
				shut(t, l)
			}
			t.Fatalf("it was opened again: %v", err)
		}
	}
	if err := os.WriteFile(path, good, fileMode); err != nil {
		t.Fatal(err)
	}
	if l, err = Open(opts); err != nil {
		t.Fatal(err)
	}
	shut(t, l)
	if suspect, err := isSuspect(dir); suspect || err != nil {
		t.Errorf("a log that is whole is suspect: %v", err)
	}
}

// TestRead_AClosedLogIsNotDamaged: whoever reads a segment while the log is closed loses its file.
func TestRead_AClosedLogIsNotDamaged(t *testing.T) {
	first := newPaper(1).next(head(header{segment: 1})).next(ent(1, 10))
	second := newPaper(2).next(head(header{segment: 2, before: first.end, stored: IndexSet{{First: 1, Last: 1}}}))
	dir := filepath.Join(t.TempDir(), "log")
	lay(t, dir, map[string][]byte{fileName(1): first.bytes, fileName(2): second.bytes})
	l := open(t, dir)
	l.loading.Lock()
	l.mu.Lock()
	if l.unread == 0 { // the check was faster
		l.unread, l.head = 1, l.contents.head
	}
	l.closed = true
	l.mu.Unlock()
	err := errors.Join(l.segments[0].close(), l.next())
	l.loading.Unlock()
	close(l.stop) // the rest of Close
	l.tasks.Wait()
	if err := l.release(); err != nil {
		t.Error(err)
	}
	if suspect, e := isSuspect(dir); !errors.Is(err, ErrClosed) || suspect || e != nil {
		t.Errorf("the next start takes it for damaged (%t, %v): %v", suspect, e, err)
	}
}

// TestRead_RemainsOfABeginning: the power was cut while a segment was begun, and its first sector
// was not written.
func TestRead_RemainsOfABeginning(t *testing.T) {
	whole := newPaper(1).next(head(header{segment: 1})).next(ent(1, 900))
	begun := newPaper(2).next(head(header{segment: 2, before: whole.end}), ent(2, 5000))
	clear(begun.sector(0))
	dir := filepath.Join(t.TempDir(), "log")
	lay(t, dir, map[string][]byte{fileName(1): whole.bytes, fileName(2): begun.bytes})
	l := open(t, dir)
	m := newModel()
	// The last one begins the segment again, with less.
	for i, size := range []int{6500, 6500, 6500, 6500, 6500, 6500, 6500, 6500, 6000, 0} {
		e := &raft.Log{Index: uint64(i) + 1, Term: 2, Data: make([]byte, size)}
		m.entries[e.Index] = e
		if err := l.Store([]*raft.Log{e}); err != nil {
			t.Fatal(err)
		}
	}
	l.mu.RLock()
	in := l.segments[len(l.segments)-1]
	l.mu.RUnlock()
	if in.number != 2 || in.end.appends != 1 {
		t.Fatalf("segment %d has %d appends: the test shows nothing", in.number, in.end.appends)
	}
	shut(t, l)
	if l = open(t, dir); dump(t, l) != m.dump() {
		t.Error("it is not what was stored")
	}
}

// TestRead_LostBeginning: the newest segment would be taken for one that was never used.
func TestRead_LostBeginning(t *testing.T) {
	whole := newPaper(1).next(head(header{segment: 1})).next(ent(1, 900))
	newest := newPaper(2).next(head(header{segment: 2, before: whole.end})).next(ent(2, 10))
	clear(newest.sector(0))
	if l, err := openPapers(t, 1, whole, newest); !errors.Is(err, ErrDamaged) {
		if err == nil {
			shut(t, l)
		}
		t.Errorf("an entry was forgotten: %v", err)
	}
}
