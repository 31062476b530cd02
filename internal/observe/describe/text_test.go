// SPDX-License-Identifier: Apache-2.0

package describe

import (
	"strings"
	"testing"
	"unicode"
)

func TestIsUnsafe_AgreesWithUnicode(t *testing.T) {
	for r := range rune(unicode.MaxRune + 1) {
		if want := unicode.In(r, unicode.Cc, unicode.Bidi_Control, unicode.Zl, unicode.Zp); IsUnsafe(r) != want {
			t.Errorf("%U: want %v", r, want)
		}
	}
}

func TestEscape(t *testing.T) {
	for text, want := range map[string]string{
		"":                      "",
		"\x1b":                  `\u001b`,
		"a\u202eb\x7f\u0085é":   `a\u202eb\u007f\u0085é`,
		"\xff\ufffd\xef\xbf\n.": `\xff` + "\ufffd" + `\xef\xbf` + "\n.",
	} {
		if got := Escape(text); got != want {
			t.Errorf("%q becomes %q, want %q", text, got, want)
		}
	}
}

// All output of hactl and of the dashboard passes through Escape.
func TestEscape_DoesNotCopySafeText(t *testing.T) {
	text := strings.Repeat("id: é😀\t\n", 1000)
	var got string
	if n := testing.AllocsPerRun(1, func() { got = Escape(text) }); n > 0 || got != text {
		t.Errorf("%v allocations, and %d of %d bytes", n, len(got), len(text))
	}
}
