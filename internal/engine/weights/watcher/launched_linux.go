// SPDX-License-Identifier: Apache-2.0

package watcher

import (
	"context"
	"path"
	"slices"
	"time"

	"github.com/prometheus/procfs"

	"github.com/hastate/hastate/internal/engine/container"
	"github.com/hastate/hastate/internal/engine/weights"
)

// This file is for the processes that load weights, but have no API to ask: the further ranks of a
// server across hosts, and weights daemons.

// OfWorker returns the fingerprint of the weights that a rank has loaded, or "" if that is unknown.
// kind is the server's preset.
func OfWorker(ctx context.Context, kind string, keeper int, command []string) string {
	rank := asLaunched(keeper, command)
	if run, _ := container.Parse(command); run != nil {
		rank = inContainer(keeper, run)
	} else if proc, err := procfs.NewProc(keeper); err == nil {
		rank.Environ = viewOf(proc).Environ // it says where the hub's cache is
	}
	rank.Kind = kind

	source, files := rank.findFiles("")
	if len(files) == 0 {
		return ""
	}
	loadedBy := time.Now() // it may have downloaded them
	if path.IsAbs(source) {
		loadedBy = rank.started
	}
	sum, _ := fingerprint(ctx, rank, files, loadedBy) // a rank may have only its own shards
	return sum
}

// AreNewer reports whether the weights at a command's paths have changed since a process started.
func AreNewer(command []string, pid int) bool {
	loader := asLaunched(pid, command)
	isNewer := func(file string) bool { return changedSince(file, loader.started) }
	return slices.ContainsFunc(weights.ModelPaths(command), func(source string) bool {
		return slices.ContainsFunc(loader.Files(source), isNewer)
	})
}
