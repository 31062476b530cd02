// SPDX-License-Identifier: Apache-2.0

package jobs

import (
	"log/slog"
	"path/filepath"
	"testing"
)

var quiet = slog.New(slog.DiscardHandler)

// During a reload, the old process and the new one use the same directory.
func TestOwners_ReachTheNextProcess(t *testing.T) {
	dir := t.TempDir()
	old, next := New(dir, quiet), New(dir, quiet)
	old.note("video", "1", "shop")
	next.note("video", "2", "shop")
	old.note("video", "3", "shop")
	for _, id := range []string{"1", "2", "3"} {
		if !next.isOthers("video", id, "ci") || next.isOthers("video", id, "shop") || next.isOthers("image", id, "ci") {
			t.Errorf("job %s is not the shop's", id)
		}
	}

	next.note("video", "1", "ci") // the server has restarted
	if New(dir, quiet).isOthers("video", "1", "ci") {
		t.Error("a new job has the owner of an earlier one")
	}
}

func TestOwners_KeepTwoGenerations(t *testing.T) {
	dir := t.TempDir()
	owners := New(dir, quiet)
	for _, id := range []string{"1", "2", "3"} {
		owners.note("video", id, "shop")
		owners.records = generation
	}
	for _, o := range []*Owners{owners, New(dir, quiet)} {
		if o.isOthers("video", "1", "ci") || !o.isOthers("video", "2", "ci") || !o.isOthers("video", "3", "ci") {
			t.Errorf("it has %d and %d jobs, want the last two", len(o.previous), len(o.current))
		}
	}
}

func TestOwners_HoldWithoutADisk(t *testing.T) {
	owners := New(filepath.Join(t.TempDir(), "missing"), quiet)
	owners.note("video", "1", "shop")
	if !owners.isOthers("video", "1", "ci") {
		t.Error("the job has no owner")
	}
}
