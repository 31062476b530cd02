// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/base/fsutil"
)

func newCopyCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "copy DIR",
		Short: "Copy hanode and hactl into a directory, such as a volume shared with a model server's container",
		Long: `Copy this binary to DIR/hanode, and the hactl next to it, if any, to DIR/hactl.
Existing files are replaced atomically, even while they run. The container image
has no shell or cp, so an init container uses this command.`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 || args[0] == "" {
				return usageError{fmt.Errorf("copy takes one directory, got %q", args)}
			}
			return nil
		},
		RunE: func(_ *cobra.Command, args []string) error {
			self, err := os.Executable()
			if err != nil {
				return fmt.Errorf("find the hanode binary: %w", err)
			}
			return copyBinaries(self, args[0])
		},
	}
}

// copyBinaries copies the binary hanode, and the hactl in the same directory, into dir.
func copyBinaries(hanode, dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if hactl := filepath.Join(filepath.Dir(hanode), "hactl"); fsutil.IsFile(hactl) {
		if err := copyBinary(hactl, filepath.Join(dir, "hactl")); err != nil {
			return err
		}
	}
	return copyBinary(hanode, filepath.Join(dir, "hanode"))
}

func copyBinary(from, to string) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer func() { _ = source.Close() }()
	err = fsutil.Replace(to, func(w io.Writer) error {
		_, err := io.Copy(w, source)
		return err
	})
	if err != nil {
		return fmt.Errorf("write %s: %w", to, err)
	}
	return os.Chmod(to, 0o755) // the model server's container may run as any user
}
