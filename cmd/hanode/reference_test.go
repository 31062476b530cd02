// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"testing"

	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/testutil/refdoc"
)

func TestReferenceDocs(t *testing.T) {
	t.Setenv("HANODE_CONFIG", "") // the default of --config
	page := "# Configuration reference\n\n" +
		"Flags override `HANODE_*` environment variables, which override the configuration file.\n" +
		"The keys of the file come first, then the [commands and flags](#hanode).\n\n" +
		"## Configuration file\n\n```yaml\n" + string(config.Sample) + "```\n\n" + refdoc.Commands(newRoot())
	refdoc.Check(t, "../../docs/reference/configuration.md", page)
}
