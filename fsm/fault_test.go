// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unsafe"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// unreadable makes the page of the state file that has a text fault when it is read, as one does
// that the disk cannot read.
func unreadable(t *testing.T, m *Machine, text string) {
	t.Helper()
	data, err := os.ReadFile(m.opts.Path)
	if err != nil {
		t.Fatal(err)
	}
	at := bytes.Index(data, []byte(text))
	if at < 0 {
		t.Fatalf("the file has no %q", text)
	}
	unreadablePage(t, m, at/os.Getpagesize())
}

func unreadablePage(t *testing.T, m *Machine, number int) {
	t.Helper()
	page := uintptr(number * os.Getpagesize()) //nolint:gosec // positive
	mapped := unsafe.Slice((*byte)(unsafe.Add(unsafe.Pointer(nil), m.db.Info().Data+page)), os.Getpagesize())
	if err := unix.Mprotect(mapped, unix.PROT_NONE); err != nil {
		t.Fatal(err)
	}
}

// TestUnreadable_SaysSo: a part of the state file that the disk cannot read ends the node with
// words, whoever needs it. The next start looks through the whole file then.
func TestUnreadable_SaysSo(t *testing.T) {
	session := strings.Repeat("unread ", 4096)
	reads := readers("bad")
	maps.Copy(reads, map[string]func(*Machine) error{
		"append": func(m *Machine) error {
			more := sessions(opAppend(&pb.AppendRequest{
				Group:  "g",
				Id:     "bad",
				Offset: uint64(len(session)),
				Data:   []byte("more"),
			}))
			data, err := proto.Marshal(&pb.Entry{Commands: []*pb.Command{more}})
			if err != nil {
				return err
			}
			applied, _ := m.Applied()
			err, _ = m.Apply(&raft.Log{Index: applied + 1, Term: 1, Data: data}).(error)
			if m.flush() == nil {
				t.Error("a partly applied entry was flushed")
			}
			return err
		},
		"flush": func(m *Machine) error {
			for i := range 3 { // Each moves what is left of the oldest block.
				must(t, m, put("g", fmt.Sprint(i), session))
				if err := m.flush(); err != nil {
					return err
				}
			}
			return nil
		},
	})
	for name, read := range reads {
		t.Run(name, func(t *testing.T) {
			options := quiet(filepath.Join(memoryDir(t), "state.db"))
			options.Halt = func(error) {}
			m := open(t, options)
			defer m.Close() // it halted
			must(t, m, put("g", "gone", strings.Repeat("v", 20<<10)), put("g", "bad", session))
			flush(t, m)
			must(t, m, sessions(opDelete(&pb.DeleteRequest{Group: "g", Id: "gone"})))
			unreadable(t, m, "unread unread")
			if err := read(m); !errors.Is(err, ErrDamaged) {
				t.Errorf("got %v", err)
			}
			if suspect, err := isSuspect(options.Path); !suspect {
				t.Errorf("the next start does not look for it: %v", err)
			}
		})
	}
}

// TestUnreadable_Root: nor is the page where bbolt begins to look anything to crash for.
func TestUnreadable_Root(t *testing.T) {
	for name, read := range readers("s") {
		t.Run(name, func(t *testing.T) {
			options := quiet(filepath.Join(memoryDir(t), "state.db"))
			options.Halt = func(error) {}
			m := open(t, options)
			defer m.Close() // it halted
			must(t, m, put("g", "s", "v"))
			flush(t, m)
			tx, err := m.db.Begin(false)
			if err != nil {
				t.Fatal(err)
			}
			root := tx.Cursor().Bucket().Root()
			if err := tx.Rollback(); err != nil {
				t.Fatal(err)
			}
			unreadablePage(t, m, int(root))
			if err := read(m); !errors.Is(err, ErrDamaged) {
				t.Errorf("got %v", err)
			}
		})
	}
}
