// SPDX-License-Identifier: Apache-2.0

package main

import (
	"testing"

	"github.com/hastate/hastate/internal/testutil/refdoc"
)

func TestReferenceDocs(t *testing.T) {
	root := new(app).root()
	page := "# hactl\n\n" + root.Long + "\n\n" +
		"This page lists the commands and their flags. `--help` explains each command at more length.\n\n" +
		"## Flags of every command\n\n" + refdoc.Flags(root.LocalFlags()) + "\n"
	refdoc.Check(t, "../../docs/reference/hactl.md", page+refdoc.Commands(root))
}
