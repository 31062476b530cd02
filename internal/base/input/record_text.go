// SPDX-License-Identifier: Apache-2.0

package input

import (
	"strings"
	"unicode"

	"github.com/hastate/hastate"
)

// RecordText makes s acceptable as a text of a replicated record. A text that was too long ends
// with "…".
func RecordText(s string) string {
	const more = "…"
	if s = Clean(s, len(s)); len(s) <= hastate.MaxTextBytes {
		return s
	}
	return Clean(s, hastate.MaxTextBytes-len(more)) + more
}

// Clean returns at most limit bytes of s as valid UTF-8, with spaces in place of control
// characters.
func Clean(s string, limit int) string {
	s = strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, strings.ToValidUTF8(s, ""))
	return strings.ToValidUTF8(s[:min(len(s), limit)], "")
}
