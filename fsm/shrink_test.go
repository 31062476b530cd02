// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestShrink: a start gives back the room of what was deleted, and changes nothing else. Where it
// cannot, the file stays as it is.
func TestShrink(t *testing.T) {
	options := quiet(filepath.Join(memoryDir(t), "state.db"))
	size := func() int64 {
		info, err := os.Stat(options.Path)
		if err != nil {
			t.Fatal(err)
		}
		return info.Size()
	}
	m := open(t, options)
	must(t, m, registerModel("m", "1", digestA), report("g", "n1"))
	for i := range 700 {
		must(t, m, put("g", fmt.Sprint("s", i), strings.Repeat("v", 10_000)))
	}
	closeMachine(t, m)
	full := size()

	options.shrinkBytes = 1
	before, err := os.Stat(options.Path)
	if err != nil {
		t.Fatal(err)
	}
	m = open(t, options)
	if after, err := os.Stat(options.Path); err != nil || !os.SameFile(before, after) {
		t.Errorf("a file that is in use was written anew: %v", err)
	}
	options.shrinkBytes = 0
	for i := range 697 {
		must(t, m, sessions(opDelete(deletion("g", fmt.Sprint("s", i)))))
	}
	for i := range 20 { // and the journal has been swept
		must(t, m, put("g", "s699", fmt.Sprint(i)))
		if err := m.flush(); err != nil {
			t.Fatal(err)
		}
	}
	want := hashOf(t, m)
	closeMachine(t, m)
	if size() < full {
		t.Fatalf("%d bytes, %d before: bbolt gives room back by itself", size(), full)
	}

	options.shrinkBytes = 1
	inTheWay := filepath.Join(newPath(options.Path), "file")
	if err := os.MkdirAll(inTheWay, 0o700); err != nil {
		t.Fatal(err)
	}
	m = open(t, options)
	if hashOf(t, m) != want || size() < full {
		t.Errorf("%d bytes, or another state", size())
	}
	closeMachine(t, m)
	if err := os.RemoveAll(newPath(options.Path)); err != nil {
		t.Fatal(err)
	}

	for range 2 {
		m = open(t, options)
		if hashOf(t, m) != want || size() > full/4 {
			t.Errorf("%d of %d bytes, or another state", size(), full)
		}
		must(t, m, put("g", "new", "v"))
		want = hashOf(t, m)
		closeMachine(t, m)
	}
}
