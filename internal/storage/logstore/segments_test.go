// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hastate/hastate"
)

// TestSegments_DamageIsFoundLater: what a quick start has not read is checked afterwards, and the
// node stops if it is damaged.
func TestSegments_DamageIsFoundLater(t *testing.T) {
	halted := make(chan error, 1)
	opts := Options{
		Path:   filepath.Join(t.TempDir(), "log"),
		Kind:   Segments,
		AtOnce: 1,
		Halt:   func(err error) { halted <- err },
	}
	b := open(t, opts)
	for i := range uint64(30) {
		e := entry(1, i+1)
		e.Data = make([]byte, 9000)
		if err := b.StoreLog(e); err != nil {
			t.Fatal(err)
		}
	}
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob(filepath.Join(opts.Path, "*"))
	if err != nil || len(files) < 3 {
		t.Fatal(files, err)
	}
	f, err := os.OpenFile(files[0], os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	_, err = f.WriteAt([]byte{1}, 9000)
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
	b = open(t, opts)
	err = <-halted
	if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "hactl member remove") {
		t.Errorf("it does not say what to do: %v", err)
	}
	if err := b.StoreLog(entry(1, 31)); err == nil {
		t.Error("a damaged log takes more")
	}
}
