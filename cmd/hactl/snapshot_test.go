// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestSnapshotSave_Checked: the file is what was sent, and there is none if that was damaged.
func TestSnapshotSave_Checked(t *testing.T) {
	whole := newArchive()
	flipped := bytes.Clone(whole)
	flipped[len(flipped)-6] ^= 1 // in the state
	for name, sent := range map[string][]byte{
		"whole":         whole,
		"a flipped bit": flipped,
		"cut off":       whole[:len(whole)-5],
		"with more":     append(bytes.Clone(whole), 0),
		"nothing":       nil,
	} {
		t.Run(name, func(t *testing.T) {
			node := newFakeNode()
			node.archive = sent
			dir := t.TempDir()
			path := filepath.Join(dir, "archive")
			code, _, stderr := runHere(t, strings.NewReader(""), "snapshot", "save", path, "--endpoints", node.serve(t))
			if name == "whole" {
				if got, err := os.ReadFile(path); code != exitOK || err != nil || !bytes.Equal(got, whole) {
					t.Fatalf("exit code %d, %v, %d bytes of %d: %s", code, err, len(got), len(whole), stderr)
				}
				return
			}
			if left, err := os.ReadDir(dir); code != exitFailed || err != nil || len(left) != 0 {
				t.Fatalf("exit code %d, %v, %d files are left: %s", code, err, len(left), stderr)
			}
		})
	}
}

// TestSnapshotSave_WithoutALeader: when a majority is gone for good, what one node has can still be
// saved.
func TestSnapshotSave_WithoutALeader(t *testing.T) {
	t.Parallel()
	node := newFakeNode()
	node.archive, node.leaderless = newArchive(), true
	at := node.serve(t)
	path := filepath.Join(t.TempDir(), "archive")
	code, _, stderr := runHere(t, strings.NewReader(""), "snapshot", "save", path, "--timeout", "3s", "--endpoints", at)
	if code != exitNoLeader {
		t.Errorf("exit code %d: %s", code, stderr)
	}
	if code, _, stderr := runHere(
		t, strings.NewReader(""), "snapshot", "save", path, "--local", "--endpoints", at,
	); code != exitOK {
		t.Errorf("exit code %d: %s", code, stderr)
	}
}

func TestCheckArchive_PointsToBackupCommands(t *testing.T) {
	for start, want := range map[string]string{
		"\x28\xb5\x2f\xfd":        "backup restore --from",
		"age-encryption.org/v1\n": "backup restore --from",
		"text":                    "do not use",
	} {
		_, err := checkArchive(strings.NewReader(start + strings.Repeat("x", 100)))
		if got, _ := errors.AsType[adviceError](err); !strings.Contains(got.advice, want) {
			t.Errorf("a file that starts with %q: %v, with the advice %q", start, err, got.advice)
		}
	}
}
