// SPDX-License-Identifier: Apache-2.0

package main

import (
	"runtime"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/base/build"
)

// buildInfo is what version prints.
type buildInfo struct {
	Version string `json:"version"`
	Commit  string `json:"commit"`
	Go      string `json:"go"`
}

func readBuildInfo() buildInfo {
	return buildInfo{Version: build.Version(), Commit: build.Commit(), Go: runtime.Version()}
}

func (a *app) versionCmd() *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Show the version of hactl", Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			b := readBuildInfo()
			return a.printValue(b, func(t table) { t.line("hactl %s %s %s", b.Version, b.Commit, b.Go) })
		},
	}
}

// addVersionFlag makes `hactl --version` the same as `hactl version`, in every output format.
func (a *app) addVersionFlag(root *cobra.Command) {
	requested := root.Flags().Bool("version", false, "show the version of hactl")
	otherwise := root.RunE
	root.RunE = func(cmd *cobra.Command, args []string) error {
		if *requested {
			return a.versionCmd().RunE(cmd, args)
		}
		return otherwise(cmd, args)
	}
}
