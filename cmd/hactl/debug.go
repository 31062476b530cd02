// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/observe/diagnostics"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (a *app) debugCmd() *cobra.Command {
	return &cobra.Command{
		Use: "debug [FILE]", Short: "Write an archive for a bug report",
		Long: `Write the versions, status, history, metrics, goroutines and configuration of all nodes
that respond to a new FILE, by default hastate-debug-TIME.tar.gz. It needs the operator
role, but no leader. --timeout applies to each request.

The archive has no keys, tokens, prompts or logs. It does have addresses, paths, and
the names of hosts, models and keys.`,
		Example: "  hactl debug\n  hactl debug report.tar.gz",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			path := "hastate-debug-" + time.Now().UTC().Format("20060102T150405Z") + ".tar.gz"
			if len(args) > 0 {
				path = args[0]
			}
			if path == "-" {
				return usagef("the archive cannot go to standard output: name a file")
			}
			return a.debug(cmd, path)
		},
	}
}

func (a *app) debug(cmd *cobra.Command, path string) error {
	status, err := a.askStatus(cmd, &pb.StatusRequest{AskOthers: true})
	if err != nil {
		return err
	}
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return adviceError{fmt.Errorf("create the archive: %w", err), "name a new file in a writable directory"}
	}

	options := a.options
	if !a.verbose {
		options.Logger = slog.New(slog.DiscardHandler) // what fails is listed below
	}
	timeout := client.DefaultTimeout
	if a.tunneled {
		timeout += loginTime
	}
	archive := diagnostics.Collect(cmd.Context(), status, options, cmp.Or(a.timeout, timeout))
	if err := cmp.Or(cmd.Context().Err(), archive.Write(file), file.Close()); err != nil {
		return errors.Join(fmt.Errorf("write the archive: %w", err), os.Remove(path))
	}

	result := struct {
		File    string   `json:"file"`
		Missing []string `json:"missing"`
	}{path, append([]string{}, archive.Missing()...)}
	return a.printValue(result, func(t table) {
		for _, line := range result.Missing {
			t.line("missing: %s", line)
		}
		t.line("wrote %s", path)
	})
}
