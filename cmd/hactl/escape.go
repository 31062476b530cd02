// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"
)

// isUnsafe reports whether a terminal would act on r instead of showing it: control characters,
// bidirectional overrides, and line separators.
func isUnsafe(r rune) bool {
	return unicode.In(r, unicode.Cc, unicode.Bidi_Control, unicode.Zl, unicode.Zp)
}

// escape writes unsafe characters other than newline and tab as \uXXXX, and bytes that are not
// UTF-8 as \xXX. JSON and double-quoted YAML strings keep their value.
func escape(text string) string {
	var b strings.Builder
	for len(text) > 0 {
		r, size := utf8.DecodeRuneInString(text)
		switch {
		case r == utf8.RuneError && size == 1:
			fmt.Fprintf(&b, `\x%02x`, text[0])
		case r != '\n' && r != '\t' && isUnsafe(r):
			fmt.Fprintf(&b, `\u%04x`, r)
		default:
			b.WriteString(text[:size])
		}
		text = text[size:]
	}
	return b.String()
}

var lineBreaks = strings.NewReplacer("\n", " ", "\r", " ", "\t", " ")

// oneLine escapes text that must not start a new line or column.
func oneLine(text string) string { return escape(lineBreaks.Replace(text)) }

// escaper escapes all that is written to it. Each write must consist of whole characters.
type escaper struct{ w io.Writer }

func (e escaper) Write(p []byte) (int, error) {
	if _, err := e.w.Write([]byte(escape(string(p)))); err != nil {
		return 0, err
	}
	return len(p), nil
}

// notef writes one line to standard error. A note that cannot be written fails no command.
func (a *app) notef(format string, args ...any) {
	_, _ = fmt.Fprintln(a.err, oneLine(fmt.Sprintf(format, args...)))
}
