// SPDX-License-Identifier: Apache-2.0

//go:build linux && chaos

package main

import (
	"io"
	"os"

	"github.com/hastate/hastate/internal/testutil/chaos/inject"
	"github.com/hastate/hastate/node"
)

// buildNote is printed with the version.
const buildNote = " CHAOS BUILD: anybody who can reach its socket can break it; for tests only"

// installFaults lets the chaos suite break this node. Close it after the node.
func installFaults(cfg *node.Config) (io.Closer, error) {
	cfg.Logger.Warn("this is a" + buildNote)
	return inject.Install(cfg, os.LookupEnv)
}
