// SPDX-License-Identifier: Apache-2.0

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

// stableText returns the part of a line that stays the same for as long as its problem lasts. It
// identifies the problems of a program that embeds a node, which have no codes.
func stableText(text string) string {
	words := strings.Fields(detail.ReplaceAllString(text, ""))
	return strings.Join(slices.DeleteFunc(words, quantity.MatchString), " ")
}
