// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"os"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/compat"
)

// Hooks get their arguments as JSON on standard input and as environment variables.
func TestCompat_Hooks(t *testing.T) {
	lines := compat.Fields[order]("json", "stdin ")
	for _, variable := range (order{}).environ()[len(os.Environ()):] {
		name, _, _ := strings.Cut(variable, "=")
		lines = append(lines, "environment "+name)
	}
	compat.Check(t, "hooks", lines)
}
