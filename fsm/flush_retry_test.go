// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	bolt "go.etcd.io/bbolt"

	"github.com/hastate/hastate/internal/base/fsutil"
)

func TestFlush_IsRetriedUnlessItsMetaPageWasWritten(t *testing.T) {
	retrier := &fsutil.Retrier{Logger: slog.New(slog.DiscardHandler)}
	retrier.Enable(t.Context())
	options := quiet(filepath.Join(memoryDir(t), "state.db"))
	options.Retry, options.Halt = retrier.Do, func(error) {}
	left, end := -1, (*bolt.Tx).Rollback
	options.commit = func(_ *bolt.DB, tx *bolt.Tx) error {
		left--
		if left == 0 {
			return errors.Join(syscall.ENOSPC, end(tx))
		}
		return tx.Commit()
	}
	m := open(t, options)
	for failing := 1; left <= 0; failing++ { // each transaction of a flush, the last one included
		for i := range 12 {
			must(t, m, put("g", fmt.Sprint("s", i+failing), strings.Repeat(fmt.Sprint(failing%10), 900)))
		}
		want := hashOf(t, m)
		left = failing
		flush(t, m)
		closeMachine(t, m)
		if m = open(t, options); hashOf(t, m) != want {
			t.Fatalf("the state differs after transaction %d failed", failing)
		}
	}
	must(t, m, put("g", "last", "x"))
	left, end = 1, (*bolt.Tx).Commit
	if err := m.flush(); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("a flush whose last sync failed returned %v", err)
	}
	_ = m.Close() // it halted
}
