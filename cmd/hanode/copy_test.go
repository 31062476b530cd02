// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCopyBinaries(t *testing.T) {
	from, to := t.TempDir(), filepath.Join(t.TempDir(), "new")
	// First hanode alone, then with hactl over the earlier copy, then onto itself.
	for i, step := range []struct {
		dir   string
		names []string
	}{{from, []string{"hanode"}}, {from, []string{"hactl", "hanode"}}, {to, []string{"hactl", "hanode"}}} {
		for _, name := range step.names {
			err := os.WriteFile(filepath.Join(step.dir, name), []byte(strings.Repeat(name, i+1)), 0o700)
			if err != nil {
				t.Fatal(err)
			}
		}
		if err := copyBinaries(filepath.Join(step.dir, "hanode"), to); err != nil {
			t.Fatal(err)
		}
		if entries, _ := os.ReadDir(to); len(entries) != len(step.names) {
			t.Errorf("step %d: directory has %v, want %v", i, entries, step.names)
		}
		for _, name := range step.names {
			info, err := os.Stat(filepath.Join(to, name))
			if err != nil {
				t.Fatal(err)
			}
			data, _ := os.ReadFile(filepath.Join(to, name))
			if string(data) != strings.Repeat(name, i+1) || info.Mode() != 0o755 {
				t.Errorf("step %d: %s has %q and mode %v", i, name, data, info.Mode())
			}
		}
	}
}

func TestCopy_BadArguments(t *testing.T) {
	for _, args := range [][]string{{"copy"}, {"copy", ""}, {"copy", "a", "b"}} {
		if code, _, stderr := hanode(args...); code != exitUsage || !strings.Contains(stderr, "one directory") {
			t.Errorf("%q: exit %d, %s", args, code, stderr)
		}
	}
	code, _, stderr := hanode("copy", os.DevNull)
	if code != exitFailed || !strings.Contains(stderr, "not a directory") {
		t.Errorf("copy into a file: exit %d, %s", code, stderr)
	}
}
