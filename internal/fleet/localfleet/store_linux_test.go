// SPDX-License-Identifier: Apache-2.0

package localfleet

import (
	"os"
	"path/filepath"
	"testing"
)

func storeWithFiles(t *testing.T, names ...string) store {
	t.Helper()
	s := store(t.TempDir())
	for _, name := range names {
		if err := os.MkdirAll(filepath.Dir(s.path(name)), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(s.path(name), []byte("x"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

func TestStore_KeepsTheArchiveUntilItIsRestored(t *testing.T) {
	// The last run was killed before its node had restored the archive.
	s := storeWithFiles(t, "former/state.snap", "nodes/n1/LOCK")
	nodes := []node{{ID: "n2"}}
	if archive, err := s.prepare(nodes); err != nil || archive != s.path("former/state.snap") {
		t.Fatalf("got %q, %v", archive, err)
	}
	if err := s.formed(nodes); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(s.path(formerDir)); err == nil {
		t.Error("the former copy is left")
	}
}

func TestStore_KeepsDataThatItCannotUse(t *testing.T) {
	for _, name := range []string{"nodes/n1/state.db", "nodes/n1/diverged.json"} {
		s := storeWithFiles(t, name)
		if archive, err := s.prepare([]node{{ID: "n2"}}); err == nil {
			t.Errorf("%s: got %q and no error", name, archive)
		}
		if _, err := os.Stat(s.path(name)); err != nil {
			t.Error(err)
		}
	}
}
