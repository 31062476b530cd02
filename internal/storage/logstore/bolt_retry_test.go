// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"io/fs"
	"log/slog"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/fsutil"
)

func TestBolt_RetriesAWriteButNotASync(t *testing.T) {
	for name, c := range map[string]struct {
		failure error
		retried bool
	}{
		"write": {&fs.PathError{Op: "write", Path: "log.db", Err: syscall.ENOSPC}, true},
		"sync":  {syscall.ENOSPC, false},
	} {
		t.Run(name, func(t *testing.T) {
			retrier := &fsutil.Retrier{Logger: slog.New(slog.DiscardHandler)}
			retrier.Enable(t.Context())
			halted, attempts := false, 0
			s := open(t, Options{Kind: Bolt, Retry: retrier, Halt: func(error) { halted = true }}).Store
			err := s.write(func() error {
				return s.commit(OpStore, func() error {
					attempts++
					if attempts == 1 {
						return c.failure
					}
					return s.disk.store(entries(1, 1, 1))
				})
			})
			stored := s.disk.read(1, new(raft.Log)) == nil
			if (err == nil) != c.retried || stored != c.retried || halted == c.retried {
				t.Errorf("%d attempts, stored %v, halted %v: %v", attempts, stored, halted, err)
			}
		})
	}
}
