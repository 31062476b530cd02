// SPDX-License-Identifier: Apache-2.0

// Package compat has the test helpers and data that hold the programs to what was released:
// the last release's names and manual, and the data that each release stored.
package compat

import (
	"embed"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// updateVariable names the directory in which Check adds to the golden files. `make golden`
// sets it.
const updateVariable = "HASTATE_GOLDEN_DIR"

//go:embed testdata/golden
var golden embed.FS

// Check fails the test if a line of the golden file testdata/golden/NAME.txt is missing from
// current. Lines that are only in current are allowed: they are not released yet.
func Check(tb testing.TB, name string, current []string) {
	tb.Helper()
	data, err := golden.ReadFile(path.Join("testdata/golden", name+".txt"))
	dir := os.Getenv(updateVariable)
	if len(data) == 0 && dir == "" {
		tb.Fatalf("golden file %s.txt is missing or empty (%v): run make golden", name, err)
	}
	released := strings.FieldsFunc(string(data), func(r rune) bool { return r == '\n' })
	for _, line := range released {
		if !slices.Contains(current, line) {
			tb.Errorf("%s: %q was released and is gone", name, line)
		}
	}
	if dir == "" {
		return
	}
	all := slices.Compact(slices.Sorted(slices.Values(append(released, current...))))
	if err := os.WriteFile(filepath.Join(dir, name+".txt"), []byte(strings.Join(all, "\n")+"\n"), 0o600); err != nil {
		tb.Fatal(err)
	}
}
