// SPDX-License-Identifier: Apache-2.0

package child

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"unicode/utf8"

	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestTail_ExcerptHasOnlyRecentErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var output tail
		fmt.Fprintln(&output, "ValueError: harmless")
		wait.Elapse(2 * errorLead)
		fmt.Fprintln(&output, "panic: the cause")
		wait.Elapse(errorLead / 2)
		fmt.Fprint(&output, strings.Repeat("frame\n", 1000))
		wait.Elapse(2 * errorLead)

		want := append([]string{"panic: the cause", "[...]"}, slices.Repeat([]string{"frame"}, tailLines)...)
		if got := output.excerpt(); !slices.Equal(got, want) {
			t.Errorf("got %q", got)
		}
	})
}

func TestTail_ExcerptIsBoundedText(t *testing.T) {
	var output tail
	for range 100 {
		fmt.Fprintf(&output, "\x1b[31m\x1b]0;title\a\xff%s the cause\n", strings.Repeat("é", 5000))
	}
	lines := output.excerpt()
	if len(lines) != tailLines {
		t.Errorf("got %d lines", len(lines))
	}
	for _, line := range lines {
		isText := utf8.ValidString(line) && !strings.ContainsAny(line, "\x1b\a")
		if len(line) > maxTailLine || !isText || !strings.HasSuffix(line, "the cause") {
			t.Fatalf("got %q", line)
		}
	}
}
