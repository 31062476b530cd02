// SPDX-License-Identifier: Apache-2.0

// Package build says which version of the program this is.
package build

import (
	_ "embed"
	"regexp"
	"runtime/debug"
	"strings"
)

// versionFile names the release that this source is, or will become. `make version` sets it.
//
//go:embed VERSION
var versionFile string

// version is set by the linker for a release.
var version string

// checkout is set by the linker in `make build`: the commit hash, plus "+dirty" if there are
// uncommitted changes. The go command records neither in a linked git worktree.
var checkout string

const dirtySuffix = "+dirty"

// pseudoVersion matches the version that the go command gives a commit without a tag.
var pseudoVersion = regexp.MustCompile(`[-.]\d{14}-([0-9a-f]{12})(\+dirty)?$`)

// Version is the release, such as "v1.2.3", or "v1.2.3-devel-COMMIT" for a build before it. Nodes
// compare versions, so `go build`, `go install` and `make build` name a commit the same way.
func Version() string {
	v, _ := describe(readInfo(), version, checkout)
	if strings.HasPrefix(v, "devel") {
		return "v" + strings.TrimSpace(versionFile) + "-" + v
	}
	return v
}

// Commit is the hash of the commit that the program was built from, or empty if it is unknown.
func Commit() string {
	_, commit := describe(readInfo(), version, checkout)
	return commit
}

func readInfo() *debug.BuildInfo {
	if info, ok := debug.ReadBuildInfo(); ok {
		return info
	}
	return &debug.BuildInfo{}
}

// describe derives the version and the commit from what the go command and the linker recorded.
func describe(info *debug.BuildInfo, release, checkout string) (version, commit string) {
	pseudo := pseudoVersion.FindStringSubmatch(info.Main.Version)
	commit, dirty := strings.CutSuffix(checkout, dirtySuffix)
	if commit == "" {
		if pseudo != nil {
			commit = pseudo[1]
		}
		for _, s := range info.Settings {
			switch s.Key {
			case "vcs.revision":
				commit = s.Value
			case "vcs.modified":
				dirty = s.Value == "true"
			}
		}
	}
	switch {
	case release != "":
		return release, commit
	case pseudo == nil && strings.HasPrefix(info.Main.Version, "v"):
		return info.Main.Version, commit
	case commit == "":
		return "devel", ""
	case dirty:
		return "devel-" + commit[:min(12, len(commit))] + dirtySuffix, commit
	}
	return "devel-" + commit[:min(12, len(commit))], commit
}
