// SPDX-License-Identifier: Apache-2.0

// Package jsonscan checks JSON before a recursive parser sees it, and finds the top-level fields of
// a document that arrives in parts. It uses no recursion, and constant memory.
//
// encoding/json/jsontext cannot take its place. That stops at NaN and Infinity, which Python servers
// accept, so the gate would miss a model that follows one. It keeps each string whole in memory, such
// as an image. And it takes about five times as long to find the fields of a long request.
package jsonscan

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"unsafe"

	"github.com/tidwall/gjson"
)

const (
	// MaxDepth is how deeply arrays and objects may be nested. Real tool schemas stay below 50.
	MaxDepth = 500
	// MaxToken is how much of a field's name or value a Scanner reports.
	MaxToken = 2 << 10
)

// ErrTooDeep is the error for a document that exceeds MaxDepth.
var ErrTooDeep = fmt.Errorf("the JSON is nested more than %d levels deep", MaxDepth)

// TooDeep reports whether a document exceeds MaxDepth.
func TooDeep(data []byte) bool { return len(data) > MaxDepth && new(Scanner).Scan(data) != nil }

// ValidBytes reports whether data is JSON within MaxDepth. gjson's own check recurses without a
// limit.
func ValidBytes(data []byte) bool {
	return !TooDeep(data) && gjson.ValidBytes(data) //nolint:forbidigo // the depth is checked
}

// Valid is ValidBytes for a string.
func Valid(data string) bool {
	return ValidBytes(unsafe.Slice(unsafe.StringData(data), len(data))) //nolint:gosec // it is only read
}

// View is gjson.ParseBytes without the copy. data must not change while the result is in use.
func View(data []byte) gjson.Result {
	return gjson.Parse(unsafe.String(unsafe.SliceData(data), len(data))) //nolint:gosec // see above
}

// Field is a member of the top-level object. Name and Value are raw JSON, cut at MaxToken, and
// valid only during the callback.
type Field struct {
	Name  []byte
	Value []byte
	// Offset is where the whole value begins in the document.
	Offset int
	// End is where it ends. White space may precede it.
	End int
}

// Scanner follows the structure of a document without validating it. It stops at the end of the
// first array or object, or at once if the document starts with anything else.
type Scanner struct {
	// OnField is called at the end of each Field, unless it is nil. Its error ends the scan.
	OnField func(Field) error
	// Object is set if the document starts as an object.
	Object bool
	// Wide is set if the document may be UTF-16 or UTF-32.
	Wide bool

	depth    int
	offset   int
	inString bool
	escaped  bool
	done     bool
	field    Field
	inValue  bool
}

// Scan processes the next part of the document.
func (s *Scanner) Scan(p []byte) error {
	token := 0 // where the current name or value starts in p
	for i := 0; i < len(p) && !s.done; i++ {
		if s.inString {
			i += s.skipString(p[i:]) - 1
			continue
		}
		if s.depth == 0 {
			s.start(p[i])
			token = i + 1
			continue
		}
		switch c := p[i]; c {
		case '"':
			s.inString = true
		case 0:
			s.Wide = true
			s.done = true
		case '{', '[':
			s.depth++
			if s.depth > MaxDepth {
				return ErrTooDeep
			}
		case ':', ',', '}', ']':
			if s.depth == 1 && (c != ':' || !s.inValue) {
				s.capture(p, token, i)
				if err := s.endToken(c, s.offset+i); err != nil {
					return err
				}
				token = i + 1
			}
			if c == '}' || c == ']' {
				s.depth--
				s.done = s.depth == 0
			}
		default:
			if s.depth > 1 {
				i += skipNumbers(p[i+1:])
			}
		}
	}
	if !s.done {
		s.capture(p, token, len(p))
	}
	s.offset += len(p)
	return nil
}

// Done reports whether the scanner has stopped, so that no more fields follow.
func (s *Scanner) Done() bool { return s.done }

// start processes a byte that precedes the document's first array or object, or opens it.
func (s *Scanner) start(c byte) {
	switch c {
	case '{', '[':
		s.depth = 1
		s.Object = c == '{'
	case ' ', '\t', '\r', '\n', 0xEF, 0xBB, 0xBF: // with the bytes of UTF-8's byte order mark
	default:
		s.Wide = c == 0 || c >= 0xFE
		s.done = true
	}
}

// skipString returns how many bytes of p belong to the current string.
func (s *Scanner) skipString(p []byte) (n int) {
	for n < len(p) {
		if s.escaped {
			s.escaped = false
			n++
			continue
		}
		text := p[n:]
		closed := false
		if end := bytes.IndexByte(text, '"'); end >= 0 {
			text = text[:end]
			closed = true
		}
		backslashes := 0
		for backslashes < len(text) && text[len(text)-1-backslashes] == '\\' {
			backslashes++
		}
		n += len(text)
		s.escaped = backslashes%2 == 1
		if closed && !s.escaped {
			s.inString = false
			return n + 1
		}
	}
	return n
}

// skipNumbers returns how many bytes at the start of p certainly have no bracket, brace, quote or
// zero. A tensor is mostly such bytes, so it tests many at a time.
func skipNumbers(p []byte) int {
	rest := p
	for len(rest) >= 32 && notNumbers(rest)|notNumbers(rest[8:])|notNumbers(rest[16:])|notNumbers(rest[24:]) == 0 {
		rest = rest[32:]
	}
	for len(rest) >= 8 && notNumbers(rest) == 0 {
		rest = rest[8:]
	}
	return len(p) - len(rest)
}

// notNumbers returns 0 if the first eight bytes of p are from 0x20 to 0x3f, which has the space, the
// digits and the separators, and none is a quote.
func notNumbers(p []byte) uint64 {
	const each = 0x0101010101010101

	// This swaps the quote with the space, so that the wanted bytes are from 0x21 to 0x3f. A larger
	// one has one of the two highest bits set, and a smaller one has after the subtraction.
	word := binary.LittleEndian.Uint64(p) ^ (('"' ^ ' ') * each)
	return (word | (word - 0x21*each)) & (0xc0 * each)
}

const space = " \t\r\n"

// capture adds p[from:to] to the current name or value.
func (s *Scanner) capture(p []byte, from, to int) {
	if s.OnField == nil || !s.Object {
		return
	}
	token := &s.field.Name
	part := p[from:to]
	if s.inValue {
		token = &s.field.Value
	}
	if len(*token) == 0 {
		part = bytes.TrimLeft(part, space)
		s.field.Offset = s.offset + to - len(part)
	}
	*token = append(*token, part[:min(len(part), MaxToken-len(*token))]...)
}

// endToken processes a delimiter of the top-level object.
func (s *Scanner) endToken(delimiter byte, at int) error {
	if delimiter == ':' {
		s.inValue = true
		return nil
	}
	f := s.field
	complete := s.inValue && s.OnField != nil && s.Object
	s.field = Field{Name: f.Name[:0], Value: f.Value[:0]}
	s.inValue = false
	if !complete {
		return nil
	}
	return s.OnField(Field{bytes.TrimRight(f.Name, space), bytes.TrimRight(f.Value, space), f.Offset, at})
}
