// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A disk returns wrong bytes for a while, on the primary's node.
func TestStorageFailure_RejoinsUnderLoad(t *testing.T) {
	t.Parallel()
	const value = "a value that is easy to find"
	r := startReloadable(t, "")
	h, _ := r.waitWhole(t, 0)
	before, stop := r.pids(t), r.load(t, 20)
	says := func(want string, args ...string) {
		eventually(t, want, func() error {
			got := runProgram(t, nil, hactlPath, append(args, "--endpoints", h.grpc, "--timeout", "2s")...)
			if !strings.Contains(got.stdout+got.stderr, want) {
				return fmt.Errorf("hactl %v: %v", args, got)
			}
			return nil
		})
	}
	says("written", "session", "put", "s", value)
	state, err := os.OpenFile(filepath.Join(h.dir, "state.db"), os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer state.Close()
	replace := func(from, to string) (err error) {
		content := contentOf(t, state.Name())
		for at := strings.LastIndex(content, from); at >= 0 && err == nil; at = strings.LastIndex(content[:at], from) {
			_, err = state.WriteAt([]byte(to), int64(at))
		}
		return err
	}
	eventually(t, "a read of the corrupt session", func() error {
		err := replace(value, strings.ToUpper(value))
		got := runProgram(t, nil, hactlPath, "session", "get", "s", "--local", "--endpoints", h.grpc, "--timeout", "2s")
		if got.code == 0 {
			return fmt.Errorf("not flushed yet: %v", got)
		}
		return err
	})
	says("storage has failed", "status")
	if err := replace(strings.ToUpper(value), value); err != nil {
		t.Fatal(err)
	}
	says(value, "session", "get", "s", "--local", "--value")
	r.waitWhole(t, 0)
	stop()
	if r.pids(t) != before {
		t.Error("a model server was restarted")
	}
}
