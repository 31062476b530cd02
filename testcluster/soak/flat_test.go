// SPDX-License-Identifier: Apache-2.0

//go:build process

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestCompare: each figure that grows is noticed, and what moves up and down is not.
func TestCompare(t *testing.T) {
	run := func(change func(*sample, int)) []growth {
		all := make([]sample, 16)
		for i := range all {
			for n, f := range figures {
				*f.of(&all[i]) = 40 + float64((i+n)%3)
			}
			change(&all[i], i)
		}
		return compare(all)
	}
	for _, g := range run(func(*sample, int) {}) {
		if g.TooMuch {
			t.Errorf("%+v does not grow", g)
		}
	}
	for grown, f := range figures {
		for n, g := range run(func(s *sample, i int) { *f.of(s) += float64(i) * 20 }) {
			if g.TooMuch != (n == grown) {
				t.Errorf("%s grows: %+v", f.what, g)
			}
		}
	}
	if compare(make([]sample, 3)) != nil {
		t.Error("three samples have no quarters")
	}
}

func TestSample_Metrics(t *testing.T) {
	const text = "# HELP go_goroutines Some.\ngo_goroutines 46\ngo_memstats_next_gc_bytes 4.194304e+06\n" +
		"process_open_fds 17\nprocess_resident_memory_bytes 2.097152e+07\nprocess_virtual_memory_bytes 7e+10\n"
	var s sample
	err := s.metrics(strings.NewReader(text))
	if err != nil || s != (sample{Goroutines: 46, HeapMiB: 4, Files: 17, ResidentMiB: 20}) {
		t.Errorf("%v: %+v", err, s)
	}
	// A metric that is renamed would look flat.
	if err := s.metrics(strings.NewReader(strings.ReplaceAll(text, "go_goroutines", "go_routines"))); err == nil {
		t.Error("a metric is missing, and nobody says so")
	}
}

func TestSample_Folder(t *testing.T) {
	dir := t.TempDir()
	for name, size := range map[string]int{
		"raft.seg/1.seg":        2,
		"raft.seg/2.seg":        1,
		"state.db":              4,
		"snapshots/1/state.bin": 5,
		"node.json":             0,
	} {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, make([]byte, size*mib), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var s sample
	if err := s.folder(dir); err != nil || s != (sample{LogMiB: 3, StateMiB: 4, OtherMiB: 5}) {
		t.Errorf("%v: %+v", err, s)
	}
}
