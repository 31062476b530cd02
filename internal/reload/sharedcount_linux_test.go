// SPDX-License-Identifier: Apache-2.0

package reload

import (
	"os"
	"path/filepath"
	"testing"
)

func TestCounts(t *testing.T) {
	path := filepath.Join(t.TempDir(), "counts")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	join := func() *SharedCounts {
		counts, err := OpenCounts(path)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = counts.Close() })
		return counts
	}
	first, second, third, current := join(), join(), join(), join()
	want := func(when, name string, count int) {
		t.Helper()
		if got := current.Others(name); got != count {
			t.Errorf("%s: the others have %d for %s, want %d", when, got, name, count)
		}
	}

	second.Set("ci", 20)
	first.Set("ci", 1)
	third.Set("ci", 300)
	current.Set("ci", 4000)
	third.Set("web", 7)
	want("at first", "ci", 321)
	want("at first", "unused", 0)

	third.Set("ci", 100)
	first.Set("ci", 0)
	want("after requests have ended", "ci", 120)
	want("after requests have ended", "web", 7)

	if err := second.Close(); err != nil {
		t.Fatal(err)
	}
	want("after a process has ended", "ci", 100)

	for range 2 * maxProcesses {
		if err := join().Close(); err != nil {
			t.Fatal(err)
		}
	}
	want("after many reloads", "ci", 100)
}
