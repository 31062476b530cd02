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
