// SPDX-License-Identifier: Apache-2.0

// Package problem recognizes a problem of one status in the next, although its text has changed.
package problem

import (
	"regexp"
	"slices"
	"strings"
)

var (
	// detail matches the end of a line from where it varies: the current cause in parentheses, or
	// the node that observes it.
	detail = regexp.MustCompile(`(?s)(?: \(| respond to | known to | according to ).*`)
	// quantity matches a word such as 12, 3.5%, 1m20s or MiB, but no name or address.
	quantity = regexp.MustCompile(`^(?:(?:\d+[hm])*\d+(?:\.\d+)?(?:%|ms|[smh])?|[KMGT]iB)[,:;]?$`)
)

// Key returns the part of a problem's line that stays the same for as long as the problem lasts.
func Key(line string) string {
	words := strings.Fields(detail.ReplaceAllString(line, ""))
	return strings.Join(slices.DeleteFunc(words, quantity.MatchString), " ")
}
