// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/storage/logstore"
	"github.com/hastate/hastate/node"
)

func newMigrateLogCommand() *cobra.Command {
	var dir, to string
	cmd := &cobra.Command{
		Use:   "migrate-log",
		Short: "Convert the Raft log of a stopped node to another store: bolt or segments",
		Long: "Convert the Raft log of a stopped node to another store: bolt or segments.\n\n" +
			"The new log is written next to the old one and verified before it replaces the old one.\n" +
			"If it is interrupted nothing is lost: run it again.",
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if dir == "" {
				return usageError{errors.New("--data-dir is missing: give the node's data directory")}
			}
			if to = input.Keyword(to); !slices.Contains(logstore.Kinds, logstore.Kind(to)) {
				return usageError{fmt.Errorf("--to %q is not known: use one of %q", to, logstore.Kinds)}
			}
			done, err := node.MigrateLog(dir, logstore.Kind(to), slog.New(slog.DiscardHandler))
			if err != nil {
				return err
			}
			fmt.Fprintf(cmd.OutOrStdout(), "%s: the log has %d entries (%d to %d) and is of the kind %s now.\n",
				dir, done.Entries, done.First, done.Last, done.To)
			return nil
		},
	}
	cmd.Flags().StringVar(&dir, "data-dir", "", "data directory of the node, which must be stopped")
	cmd.Flags().StringVar(&to, "to", "", "log store to convert to: bolt or segments")
	return cmd
}
