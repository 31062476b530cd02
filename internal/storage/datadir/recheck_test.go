// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/storage/logstore"
)

func TestRecheck(t *testing.T) {
	const marker = "hastate1" // also starts the state's meta record
	for name, c := range map[string]struct {
		kind   logstore.Kind
		files  string
		zeroed bool
	}{
		"state":       {kind: logstore.Segments, files: StateFile},
		"bolt log":    {kind: logstore.Bolt, files: "raft.db"},
		"segment":     {kind: logstore.Segments, files: "raft.seg/*"},
		"lost append": {kind: logstore.Segments, files: "raft.seg/*", zeroed: true},
	} {
		t.Run(name, func(t *testing.T) {
			d, err := Open(Config{
				Path:     t.TempDir(),
				NodeID:   "n1",
				LogStore: c.kind,
				Clock:    clock.Boot{},
				Logger:   slog.New(slog.DiscardHandler),
			})
			if err != nil {
				t.Fatal(err)
			}
			defer d.Close()
			errStore := d.Log.StoreLog(&raft.Log{Index: 1, Term: 1, Data: []byte(marker)})
			paths, _ := filepath.Glob(d.File(c.files))
			good, errRead := os.ReadFile(paths[0])
			file, err := os.OpenFile(paths[0], os.O_WRONLY, 0)
			if err := errors.Join(errStore, errRead, err); err != nil {
				t.Fatal(err)
			}
			defer file.Close()
			bad := bytes.ReplaceAll(good, []byte(marker), []byte("Hastate1"))
			if c.zeroed {
				clear(bad[bytes.Index(good, []byte(marker))/512*512:])
			}
			if _, err := file.WriteAt(bad, 0); err != nil || d.Recheck() == nil {
				t.Errorf("the corruption was not found: %v", err)
			}
			if after, _ := os.ReadFile(paths[0]); !bytes.Equal(after, bad) {
				t.Error("the corrupt file was changed")
			}
			_, err = file.WriteAt(good, 0)
			if err := errors.Join(err, d.Recheck()); err != nil {
				t.Errorf("the file reads correctly again: %v", err)
			}
		})
	}
}
