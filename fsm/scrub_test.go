// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestScrub starts with a large file in which one session is damaged: the node serves the others,
// not that one, and then stops.
func TestScrub(t *testing.T) {
	path := filepath.Join(memoryDir(t), "state.db")
	options := quiet(path)
	m := open(t, options)
	must(t, m, put("g", "good", "good"), put("g", "bad", "before"))
	closeMachine(t, m)
	options.quickBytes = 1
	m = open(t, options)
	closeMachine(t, m) // which waits for scrub: nothing halts

	file, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, bytes.ReplaceAll(file, []byte("before"), []byte("beford")), 0o600); err != nil {
		t.Fatal(err)
	}
	halted := make(chan error, 1)
	options.Halt = func(err error) { halted <- err }
	m = open(t, options)
	defer m.Close() // it halted
	// scrub may be faster than these.
	if x, _, err := m.Session("g", "good"); string(x.GetValue()) != "good" && !errors.Is(err, ErrDamaged) {
		t.Errorf("%v, %v", x, err)
	}
	if x, _, err := m.Session("g", "bad"); !errors.Is(err, ErrDamaged) {
		t.Errorf("%v, %v", x, err)
	}
	err = <-halted
	if !errors.Is(err, ErrDamaged) ||
		!strings.Contains(err.Error(), path) ||
		!strings.Contains(err.Error(), adviceDamaged) {
		t.Error(err)
	}
	_ = m.Close()
	for range 2 {
		if _, err := Open(options); !errors.Is(err, ErrDamaged) {
			t.Fatalf("a file that was found damaged is opened again: %v", err)
		}
	}
	if err := os.WriteFile(path, file, 0o600); err != nil {
		t.Fatal(err)
	}
	m = open(t, options) // it is another one
	closeMachine(t, m)
	if suspect, err := isSuspect(path); suspect || err != nil {
		t.Errorf("a file that was checked is suspect: %v", err)
	}
}

// TestWhoReadsADamagedSessionHaltsTheNode, also if the file was good when it was opened.
func TestWhoReadsADamagedSessionHaltsTheNode(t *testing.T) {
	for name, read := range readers("bad") {
		t.Run(name, func(t *testing.T) {
			options := quiet(filepath.Join(memoryDir(t), "state.db"))
			halted := make(chan error, 1)
			options.Halt = func(err error) { halted <- err }
			m := open(t, options)
			defer m.Close() // it halted
			must(t, m, put("g", "bad", "before"))
			flush(t, m)
			damage(t, options.Path, "before", "beford")
			if err := read(m); !errors.Is(err, ErrDamaged) {
				t.Errorf("read: %v", err)
			}
			select {
			case err := <-halted:
				if !errors.Is(err, ErrDamaged) {
					t.Error(err)
				}
			default:
				t.Error("the node goes on")
			}
		})
	}
}

// readers are those who read a session of group g.
func readers(id string) map[string]func(*Machine) error {
	return map[string]func(*Machine) error{
		"one": func(m *Machine) error {
			_, _, err := m.Session("g", id)
			return err
		},
		"list": func(m *Machine) error {
			_, err := m.Sessions(SessionQuery{Group: "g"})
			return err
		},
	}
}

// damage changes a text wherever it is in a file that is in use.
func damage(t *testing.T, path, from, to string) {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err = file.WriteAt(bytes.ReplaceAll(data, []byte(from), []byte(to)), 0); err != nil {
		t.Error(err)
	}
	if err := file.Close(); err != nil {
		t.Error(err)
	}
}

// TestUnreadableIsDamaged: a disk that cannot read the state file ends a stream as it ends all who
// read it.
func TestUnreadableIsDamaged(t *testing.T) {
	options := quiet(filepath.Join(memoryDir(t), "state.db"))
	options.Halt = func(error) {}
	m := open(t, options)
	defer m.Close() // it halted
	s, err := m.BeginStream()
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	defer s.file.Close()
	s.file, err = os.Open(t.TempDir())
	if err != nil { // no read of a folder succeeds
		t.Fatal(err)
	}
	if _, err := s.WriteTo(io.Discard); !errors.Is(err, ErrDamaged) || !errors.Is(err, syscall.EISDIR) {
		t.Errorf("read: %v", err)
	}
}

// TestNothingDamagedIsHandedOn: a stream of the state does not end well if something in the file
// was damaged since the start that nobody has read.
func TestNothingDamagedIsHandedOn(t *testing.T) {
	for name, c := range map[string]struct{ from, to string }{
		"a session": {"before", "beford"}, "another record": {"upgrade", "upgradf"}, "a record is missing": {},
	} {
		t.Run(name, func(t *testing.T) {
			options := quiet(filepath.Join(memoryDir(t), "state.db"))
			halted := make(chan error, 1)
			options.Halt = func(err error) { halted <- err }
			m := open(t, options)
			defer m.Close() // it halts
			must(t, m, put("g", "bad", "before"), report("g", "n1"), cmdPause("g"))
			const sessions = 5000 // for more than one step
			for i := range sessions {
				must(t, m, put("g", fmt.Sprint(i), strings.Repeat("v", 1000)))
			}
			s, err := m.BeginStream()
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = s.Close() }() // before m, which waits for it
			if n, err := s.WriteTo(io.Discard); n != s.Size || err != nil {
				t.Fatalf("%d bytes of %d: %v", n, s.Size, err)
			}
			if c.from != "" {
				damage(t, options.Path, c.from, c.to)
			} else {
				s.at.tally.records++
			}
			_, err = s.WriteTo(io.Discard)
			if !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), adviceDamaged) {
				t.Errorf("it is handed on: %v", err)
			}
			select {
			case err := <-halted:
				if !errors.Is(err, ErrDamaged) {
					t.Error(err)
				}
			default:
				t.Error("the node goes on")
			}
		})
	}
}

// TestNothingDamagedIsMoved: a record gets a new checksum when it is moved.
func TestNothingDamagedIsMoved(t *testing.T) {
	x := newIndex()
	w := &journalWriter{next: &journal{next: 6}, others: map[uint32]uint32{}, index: x, lock: &sync.Mutex{}}
	n := x.add("s")
	w.entries = x.entries
	err := w.set(w.placing(n), "s", &pb.Session{Revision: 1, CreateRevision: 1, Value: []byte("value")})
	if err != nil {
		t.Fatal(err)
	}
	number := numberBytes(6)
	good := sealed(state.TableSessions, string(number), appendHeads(w.block, number, w.heads))
	found := []counting{{placement: w.placed[0], key: "s"}}
	if err := readRecords(found, number, good); err != nil || !bytes.Contains(found[0].rec, []byte("value")) {
		t.Fatalf("%v, %v", found, err)
	}
	for name, err := range map[string]error{
		"another value":   readRecords(found, number, bytes.Replace(good, []byte("value"), []byte("valuf"), 1)),
		"another session": readRecords([]counting{{placement: w.placed[0], key: "t"}}, number, good),
		"too short":       readRecords(found, number, good[:5]),
		"the next block":  readRecords(found, numberBytes(7), good),
	} {
		if !errors.Is(err, ErrDamaged) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestStreamCheck_Large: what is handed on of a large file is checked while more is copied, so that
// nobody waits long for its end.
func TestStreamCheck_Large(t *testing.T) {
	options := quiet(filepath.Join(memoryDir(t), "state.db"))
	options.Halt = func(error) {}
	m := open(t, options)
	defer m.Close() // it halted
	must(t, m, put("g", "bad", "before"))
	for i := range 100 {
		must(t, m, put("g", fmt.Sprint(i), strings.Repeat("v", 60<<10)))
	}
	s, err := m.BeginStream()
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	damage(t, options.Path, "before", "beford")
	if n, err := s.WriteTo(io.Discard); !errors.Is(err, ErrDamaged) || n > s.Size/2 {
		t.Errorf("after %d of %d bytes: %v", n, s.Size, err)
	}
}
