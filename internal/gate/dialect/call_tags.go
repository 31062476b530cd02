// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"regexp"
	"strings"

	"github.com/hastate/hastate/internal/engine/prefill"
)

// This file finds the pieces of a prefill.CallSyntax in text that is still arriving.

// tagPattern matches what a template's syntax has, and prose or JSON rarely does.
var tagPattern = regexp.MustCompile(`<[^<>]+>|\[[A-Z_]+\]`)

// undecided is the length of a match that depends on text that has yet to arrive, and noMatch that of
// none.
const undecided, noMatch = -1, -2

// matchTags returns the length of the start of text that matches tags. Models differ from their templates
// in white space, so that counts only at the end of the tags, where a value may follow.
func matchTags(text, tags string) (length int) {
	visible := strings.TrimRight(tags, prefill.Space)
	for _, want := range []byte(prefill.Squeeze(visible)) {
		if strings.IndexByte(prefill.Marks, want) >= 0 {
			for length < len(text) && isWordByte(text[length]) {
				length++
			}
			continue
		}
		for length < len(text) && strings.IndexByte(prefill.Space, text[length]) >= 0 {
			length++
		}
		switch {
		case length == len(text):
			return undecided
		case text[length] != want:
			return noMatch
		}
		length++
	}

	space, rest := tags[len(visible):], text[length:]
	switch {
	case strings.HasPrefix(rest, space):
		return length + len(space)
	case strings.HasPrefix(space, rest):
		return undecided
	}
	return length
}

// dropMark is the mapping for strings.Map that turns tags into a text that matches them.
func dropMark(r rune) rune {
	if strings.ContainsRune(prefill.Marks, r) {
		return -1
	}
	return r
}

func isWordByte(b byte) bool {
	return b == '_' || b == '-' || (b >= '0' && b <= '9') || (b >= 'a' && b <= 'z') || (b >= 'A' && b <= 'Z')
}

// cutTags cuts text around the first place at which one of some alternatives matches, and returns the
// longest that does. Without a match, matched is empty, and rest begins where one may still come.
func cutTags(text string, alternatives ...string) (before, matched, rest string) {
	for start := range len(text) {
		longest := 0
		for _, tags := range alternatives {
			visible := strings.TrimLeft(tags, prefill.Space)
			if visible == "" || text[start] != visible[0] {
				continue
			}
			length := matchTags(text[start:], tags)
			if length == undecided {
				return text[:start], "", text[start:]
			}
			if length > longest {
				longest = length
				matched = tags
			}
		}
		if matched != "" {
			return text[:start], matched, text[start+longest:]
		}
	}
	return text, "", ""
}

// lengthBefore returns the length of the start of text that has none of some words, and that does not
// end with the start of one.
func lengthBefore(text string, words ...string) int {
	length := len(text)
	for _, word := range words {
		if word == "" {
			continue
		}
		if at := strings.Index(text, word); at >= 0 {
			length = min(length, at)
		}
		for n := min(len(word)-1, len(text)); n > 0; n-- {
			if strings.HasSuffix(text, word[:n]) {
				length = min(length, len(text)-n)
			}
		}
	}
	return length
}
