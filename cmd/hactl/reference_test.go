// SPDX-License-Identifier: Apache-2.0

package main

import (
	"testing"

	"github.com/hastate/hastate/internal/testutil/refdoc"
)

func TestReferenceDocs(t *testing.T) {
	const intro = "# hactl reference\n\nThe flags of `hactl` itself apply to every command.\n\n"
	refdoc.Check(t, "../../docs/reference/hactl.md", intro+refdoc.Commands(new(app).root()))
}
