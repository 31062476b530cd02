// SPDX-License-Identifier: Apache-2.0

// Package describe puts API responses into words, so that hactl and the dashboard say the same.
package describe

import (
	"fmt"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Enum returns an enum value without its prefix, in lower case.
func Enum(prefix string, value fmt.Stringer) string {
	return strings.ToLower(strings.TrimPrefix(value.String(), prefix))
}

// Count returns a number with its noun: 1 group, 2 groups.
func Count[N int | uint32](n N, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

// WholeSeconds rounds milliseconds to seconds.
func WholeSeconds(ms uint64) time.Duration {
	return (time.Duration(min(ms, hastate.MaxPolicyMillis)) * time.Millisecond).Round(time.Second)
}

// Model returns a model version as name:version.
func Model(m *pb.ModelRef) string {
	switch {
	case m.GetName() == "":
		return m.GetDigest()
	case m.GetVersion() == "":
		return m.GetName()
	}
	return m.GetName() + ":" + m.GetVersion()
}

// IsUnsafe reports whether a terminal or browser would act on r instead of showing it: control
// characters, bidirectional overrides, and line separators.
func IsUnsafe(r rune) bool {
	if r <= unicode.MaxLatin1 { // nearly all output, for which the tables are too slow
		return unicode.IsControl(r)
	}
	return unicode.In(r, unicode.Bidi_Control, unicode.Zl, unicode.Zp)
}

// Escape writes unsafe characters other than newline and tab as \uXXXX, and bytes that are not
// UTF-8 as \xXX. JSON and double-quoted YAML strings keep their value.
func Escape(text string) string {
	var b strings.Builder
	copied := 0 // b stands for the text up to here
	for i, r := range text {
		var escaped string
		switch {
		case r == utf8.RuneError && !strings.HasPrefix(text[i:], string(utf8.RuneError)):
			escaped = fmt.Sprintf(`\x%02x`, text[i])
		case r != '\n' && r != '\t' && IsUnsafe(r):
			escaped = fmt.Sprintf(`\u%04x`, r)
		default:
			continue
		}
		_, size := utf8.DecodeRuneInString(text[i:])
		b.WriteString(text[copied:i])
		b.WriteString(escaped)
		copied = i + size
	}
	if copied == 0 {
		return text
	}
	b.WriteString(text[copied:])
	return b.String()
}

// join joins the parts that are not empty with semicolons.
func join(first, second string) string {
	if first == "" || second == "" {
		return first + second
	}
	return first + "; " + second
}
