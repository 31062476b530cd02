// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"errors"
	"io/fs"
	"syscall"
	"testing"
)

func TestOpenError_HostIsNotCorruption(t *testing.T) {
	for errno, corrupt := range map[syscall.Errno]bool{
		syscall.EACCES: false,
		syscall.ENOSPC: false,
		syscall.EROFS:  false,
		syscall.EMFILE: false,
		syscall.ENOMEM: false,
		syscall.EIO:    true,
	} {
		err := openError("state.db", &fs.PathError{Op: "open", Path: "state.db", Err: errno})
		if errors.Is(err, ErrDamaged) != corrupt {
			t.Errorf("%v: %v", errno, err)
		}
	}
}
