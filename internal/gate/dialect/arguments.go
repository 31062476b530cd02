// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"encoding/json"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/hastate/hastate/internal/engine/prefill"
)

// Place classifies the end of a call's arguments so far, by which servers could continue there.
type Place uint8

const (
	// nowhere is a place at which no server continues.
	nowhere Place = iota
	// inAnySyntax is before the first key, or inside a value.
	inAnySyntax
	// inJSON has no counterpart in tagged arguments.
	inJSON
	// afterString follows a string that is the value of an argument.
	afterString
)

// Continues reports whether a server can continue a call at the place.
func (p Place) Continues(s prefill.Support) bool {
	switch p {
	case inAnySyntax:
		return true
	case inJSON:
		return !s.Calls.Tagged()
	case afterString:
		// SGLang sends a tagged value in one piece. Elsewhere, the quote may be a parser's addition to
		// an aborted call.
		return s.Calls.Tagged() && s.Server == prefill.SGLang
	default:
		return false
	}
}

// expectation is what may come next in JSON, outside a string.
type expectation uint8

const (
	wantObject expectation = iota
	wantKey
	wantColon
	wantValue
	wantComma
	wantNothing
)

const (
	// maxDepth limits the nesting of arguments, and maxLiteral the length of a number.
	maxDepth, maxLiteral = 256, 256
	// maxTagName is how many characters after a "<" may still be the start of a tag.
	maxTagName = 24
)

// Arguments follows the JSON object of a tool call as it arrives in pieces. The zero value is at its
// start.
type Arguments struct {
	want    expectation
	invalid bool
	// closers has the brackets that close the open objects and arrays.
	closers []rune
	// last is the latest character, with an escape sequence decoded.
	last rune
	// spaced is set if white space outside a string follows it.
	spaced bool
	// length is the number of bytes so far.
	length int
	// valueStart is the offset of the latest argument's value.
	valueStart int
	hasKey     bool

	// literal is the number, true, false or null that is being read.
	literal  string
	inString bool
	// escape is the unfinished escape sequence.
	escape string
	// tagRoom is how many more characters could belong to a tag that has begun in the string.
	tagRoom int
}

// Add reads the next piece. It returns what follows the end of the object, unread.
func (a *Arguments) Add(piece string) (rest string) {
	for i, r := range piece {
		switch {
		case a.Whole():
			return piece[i:]
		case a.invalid:
			return ""
		case a.inString:
			a.readString(r)
		default:
			a.readStructure(r)
		}
		a.length += utf8.RuneLen(r)
	}
	return ""
}

// Whole reports whether the object has ended, and is valid.
func (a *Arguments) Whole() bool { return a.want == wantNothing && !a.invalid }

// Place classifies the end of the arguments so far.
//
// No place is in white space, which templates drop and tokenizers join with what follows. None
// follows a closing bracket, because a server may add those to an aborted call.
func (a *Arguments) Place() Place {
	topLevel := len(a.closers) == 1
	switch {
	case a.invalid, a.Whole(), a.escape != "", a.spaced, unicode.IsSpace(a.last):
		return nowhere
	case a.last == unicode.ReplacementChar, isHighSurrogate(a.last):
		return nowhere // half a character
	case !a.hasKey:
		return inAnySyntax
	case a.inString:
		// A server's parser withholds what may become the tag that ends the value.
		inKey := a.want == wantColon
		isEmpty := a.length == a.valueStart+len(`"`)
		if (topLevel && (inKey || isEmpty)) || a.tagRoom > 0 {
			return inJSON
		}
		return inAnySyntax
	case strings.ContainsRune("{[,:", a.last):
		if topLevel {
			return inJSON
		}
		return inAnySyntax
	case a.last == '"' && topLevel && a.want == wantComma:
		return afterString
	}
	return nowhere
}

func isHighSurrogate(r rune) bool { return r >= 0xd800 && r < 0xdc00 }

// readString reads a character of a string.
func (a *Arguments) readString(r rune) {
	switch {
	case a.escape != "" || r == '\\':
		a.escape += string(r)
		a.readEscape()
	case r < ' ':
		a.invalid = true
	default:
		a.inString = r != '"'
		a.noteCharacter(r)
	}
}

// readEscape decodes the escape sequence if that is complete.
func (a *Arguments) readEscape() {
	const names, values = `"\/bfnrt`, "\"\\/\b\f\n\r\t"
	digits, isCode := strings.CutPrefix(a.escape, `\u`)
	switch {
	case a.escape == `\`, isCode && len(digits) < 4:
		return
	case isCode:
		code, err := strconv.ParseUint(digits, 16, 16)
		a.invalid = err != nil
		a.noteCharacter(rune(code))
	default:
		index := strings.Index(names, a.escape[1:])
		a.invalid = index < 0
		a.noteCharacter(rune(values[max(index, 0)]))
	}
	a.escape = ""
}

// noteCharacter records a decoded character of a string.
func (a *Arguments) noteCharacter(r rune) {
	a.last = r
	switch {
	case r == '<':
		a.tagRoom = maxTagName
	case r == '>', r == '"', unicode.IsSpace(r):
		a.tagRoom = 0
	case a.tagRoom > 0:
		a.tagRoom--
	}
}

// readStructure reads a character outside a string.
func (a *Arguments) readStructure(r rune) {
	if a.literal != "" {
		if !strings.ContainsRune(",]} \t\r\n", r) {
			a.literal += string(r)
			a.invalid = len(a.literal) > maxLiteral
			return
		}
		a.invalid = !json.Valid([]byte(a.literal))
		a.literal = ""
	}
	if strings.ContainsRune(" \t\r\n", r) {
		a.spaced = true
		return
	}

	depth := len(a.closers)
	afterOpening := a.last == '{' || a.last == '['
	switch {
	case depth > 0 && r == a.closers[depth-1] && (a.want == wantComma || afterOpening):
		a.closers = a.closers[:depth-1]
		a.want = wantComma
		if depth == 1 {
			a.want = wantNothing
		}
	case a.want == wantComma && r == ',':
		a.want = wantValue
		if a.closers[depth-1] == '}' {
			a.want = wantKey
		}
	case a.want == wantKey && r == '"':
		a.hasKey = true
		a.inString = true
		a.want = wantColon
	case a.want == wantColon && r == ':':
		a.want = wantValue
	case a.want == wantValue, a.want == wantObject && r == '{':
		a.startValue(r)
	default:
		a.invalid = true
	}
	a.last = r
	a.spaced = false
}

// startValue reads the first character of a value.
func (a *Arguments) startValue(r rune) {
	if len(a.closers) == 1 {
		a.valueStart = a.length
	}
	a.want = wantComma
	switch {
	case r == '{':
		a.closers = append(a.closers, '}')
		a.want = wantKey
	case r == '[':
		a.closers = append(a.closers, ']')
		a.want = wantValue
	case r == '"':
		a.inString = true
	case strings.ContainsRune("-0123456789tfn", r):
		a.literal = string(r)
	default:
		a.invalid = true
	}
	a.invalid = a.invalid || len(a.closers) > maxDepth
}
