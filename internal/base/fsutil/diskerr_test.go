// SPDX-License-Identifier: Apache-2.0

package fsutil

import (
	"errors"
	"io/fs"
	"strings"
	"syscall"
	"testing"
)

func TestRemedy(t *testing.T) {
	for errno, want := range map[syscall.Errno]string{
		syscall.EACCES: "chown", syscall.EROFS: "read-write", syscall.ENOSPC: "disk space", syscall.EMFILE: "ulimit -n",
		syscall.EIO: "", syscall.ENOENT: "",
	} {
		wrapped := &fs.PathError{Op: "open", Path: "state.db", Err: errno}
		for _, err := range []error{wrapped, errors.New(wrapped.Error())} {
			if got := Remedy(err); !strings.Contains(got, want) || FromHost(err) != (want != "") {
				t.Errorf("%v: remedy %q, want %q", err, got, want)
			}
		}
	}
}
