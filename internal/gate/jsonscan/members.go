// SPDX-License-Identifier: Apache-2.0

package jsonscan

import (
	"encoding/json"
	"iter"
	"strings"
	"unsafe"

	"github.com/tidwall/gjson"
)

// Members yields the names and raw values of a valid JSON object, or the values of an array with
// empty names. Unlike gjson, it does not decode the strings, which are most of a prompt.
func Members(container string) iter.Seq2[string, string] {
	return func(yield func(name, value string) bool) {
		if container == "" || container[0] != '{' && container[0] != '[' {
			return
		}
		var s Scanner
		p := unsafe.Slice(unsafe.StringData(container), len(container)) //nolint:gosec // it is only read
		name := ""
		start := 1
		depth := 1
		for i := 1; i < len(p) && depth > 0; i++ {
			switch c := p[i]; c {
			case '"':
				i += s.skipString(p[i+1:])
			case '{', '[':
				depth++
			case ':', ',', '}', ']':
				if depth == 1 {
					token := strings.Trim(container[start:i], space)
					start = i + 1
					if c == ':' {
						name = gjson.Parse(token).Str
					} else if token != "" && !yield(name, token) {
						return
					}
				}
				if c == '}' || c == ']' {
					depth--
				}
			}
		}
	}
}

// MemberBytes is Members for a container that does not change. The values are parts of it.
func MemberBytes(container []byte) iter.Seq2[string, []byte] {
	return func(yield func(name string, value []byte) bool) {
		for name, value := range Members(View(container).Raw) {
			if !yield(name, unsafe.Slice(unsafe.StringData(value), len(value))) { //nolint:gosec // see above
				return
			}
		}
	}
}

// Line encodes strings, numbers, maps and slices as one line of JSON.
func Line(v any) []byte {
	line, _ := json.Marshal(v) // those types never fail
	return append(line, '\n')
}
