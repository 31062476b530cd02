// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/hanode/demo"
	"github.com/hastate/hastate/internal/hanode/demo/textserver"
)

func newDemoCommand() *cobra.Command {
	o := demo.Options{Profile: election.Lan.Name}
	fault := "kill-each-host"
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Show a stream that survives the loss of each host: three nodes and three model servers on this machine",
		Args:  noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o.Profile = input.Keyword(o.Profile)
			faults, err := demo.ParseFaults(strings.Join(input.List(input.Keyword(fault)), ","))
			if err != nil {
				return usageError{err}
			}
			if _, err := election.ProfileByName(o.Profile); err != nil {
				return usageError{err}
			}
			if o.Keep && o.JSON {
				return usageError{errors.New("--keep and --json do not go together: --keep prints text")}
			}
			if o.BasePort < 0 || o.BasePort > demo.MaxBasePort {
				return usageError{
					fmt.Errorf("--base-port %d must leave room for twelve ports: use 1 to %d, or 0 for free ones",
						o.BasePort, demo.MaxBasePort),
				}
			}
			o.Faults = faults
			o.Out = cmd.OutOrStdout()
			o.Log = cmd.ErrOrStderr()
			if o.Hanode == "" {
				o.Hanode, err = os.Executable()
				if err != nil {
					return fmt.Errorf("find the hanode binary: %w: give its path with --hanode", err)
				}
			}
			o.Hactl = "go run ./cmd/hactl"
			if beside := filepath.Join(filepath.Dir(o.Hanode), "hactl"); fsutil.IsFile(beside) {
				o.Hactl = beside
			}
			return demo.Run(cmd.Context(), o)
		},
	}
	fs := cmd.Flags()
	fs.StringVar(&fault, "fault", fault,
		"faults to inject, comma-separated: kill-model, kill-host, "+
			"kill-host-gate (an ordinary HTTP client streams through a gate), kill-each-host (all three in turn, "+
			"with a gate beside the client), hang-model, kill-leader, switchover; or all")
	fs.BoolVar(&o.JSON, "json", false, "print one JSON object per fault and nothing else")
	fs.BoolVar(&o.Keep, "keep", false, "leave the cluster running until Ctrl-C")
	fs.StringVar(&o.Profile, "profile", o.Profile, "timeout profile: fast, lan or wan")
	fs.StringVar(&o.Hanode, "hanode", "", "hanode binary to start (default: this one)")
	fs.StringVar(&o.Textserver, "textserver", "", "model server to start (default: the one inside hanode)")
	fs.IntVar(&o.BasePort, "base-port", 0, "first of twelve consecutive ports (default: free ones)")
	fs.StringVar(&o.Dir, "dir", "", "where to create the temporary directory (default: the system's)")
	input.Flags(fs)
	return cmd
}

// newTextserverCommand is the model server of the demo, so that the demo needs no
// second program.
func newTextserverCommand() *cobra.Command {
	return &cobra.Command{
		Use: "textserver", Short: "The small model server of the demo", Hidden: true, DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			cfg, err := textserver.Parse(args, cmd.OutOrStdout())
			if err != nil {
				return usageError{err}
			}
			return textserver.Run(cmd.Context(), cfg)
		},
	}
}
