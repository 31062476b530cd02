// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bufio"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/snapshot"
)

func (a *app) snapshotInspectCmd() *cobra.Command {
	return &cobra.Command{
		Use: "inspect FILE", Short: "Check an archive and show what is in it, without a cluster", Args: exactly(1),
		RunE: func(_ *cobra.Command, args []string) error { return a.inspectSnapshot(args[0]) },
	}
}

func (a *app) inspectSnapshot(path string) error {
	f, err := a.openArchive(path)
	if err != nil {
		return fmt.Errorf("inspect snapshot: %w", err)
	}
	defer func() { _ = f.Close() }() // only read from
	info, err := checkArchive(f)
	if err != nil {
		return fmt.Errorf("inspect snapshot %s: %w", path, err)
	}
	h := info.Header
	return a.print(h, func(t table) {
		t.row("CLUSTER", h.GetClusterId())
		t.row("FORMAT", h.GetFormat())
		t.row("INDEX", h.GetIndex())
		t.row("TERM", h.GetTerm())
		t.row("REVISION", h.GetRevision())
		t.row("STATE BYTES", h.GetStateBytes())
		t.row("FILE BYTES", info.Size)
		t.row("BACKUP", yesNo(h.GetBackup()))
		t.row("WRITTEN", stamp(h.GetCreatedUnixMs()))
		t.row("BY", h.GetVersion())
		if h.GetBackup() {
			t.row("FEATURE LEVEL", feature.Of(h.GetFeatureLevel()))
		}
	})
}

// A scheduled backup starts with one of these.
const (
	ageMagic  = "age-encryption.org/"
	zstdMagic = "\x28\xb5\x2f\xfd"
)

// checkArchive reads an archive to its end and checks its sums.
func checkArchive(r io.Reader) (snapshot.Info, error) {
	buffered := bufio.NewReader(r)
	start, _ := buffered.Peek(len(ageMagic)) // Inspect reports a short or unreadable file
	if s := string(start); s == ageMagic || strings.HasPrefix(s, zstdMagic) {
		return snapshot.Info{}, adviceError{
			fmt.Errorf("%w: the file is compressed or encrypted, like a scheduled backup, and not a plain archive",
				hastate.ErrInvalid),
			"use hactl backup verify --from FILE, or hactl backup restore --from FILE",
		}
	}
	info, err := snapshot.Inspect(buffered)
	if err != nil {
		return info, adviceError{err, "do not use this file: take another archive"}
	}
	return info, nil
}
