// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"encoding/json"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/tidwall/gjson"
)

// Arguments are whole exactly if they are a JSON object, however they are split.
func FuzzArguments(f *testing.F) {
	for _, seed := range []string{
		`{}`, ` { "a" : [ ] , "b" : { } } `, `{"a": [1, -2.5e3, true, null, {"b": "\u00e9\n\"\\"}]}`, `{"é": "🦙"}`,
		`[]`, `{"a"}`, `{"a": 1,}`, `{"a": [1,]}`, `{"a": 01}`, `{"a": tru}`, `{"a": "\x"}`, `{"a": "\u00g9"}`,
		"{\"a\": \"\n\"}", `{"a": 1]`, `{"a": 1 2}`, `{"a": "{"]`, `{"a": ["["}`, `{"a": 1}}`, `{"a":}`, `{"a": "\u+123"}`,
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if !utf8.ValidString(text) || len(text) > min(maxDepth, maxLiteral) {
			return
		}
		var a Arguments
		rest := ""
		for _, r := range text {
			rest += a.Add(string(r))
		}
		got := a.Whole() && strings.Trim(rest, " \t\r\n") == ""
		if want := json.Valid([]byte(text)) && gjson.Parse(text).IsObject(); got != want {
			t.Errorf("%q is whole: %v", text, got)
		}
	})
}

func TestArguments_Place(t *testing.T) {
	for want, texts := range map[Place][]string{
		inAnySyntax: {``, `{`, `{"a": "b`, `{"a": "\"`, `{"a": "<b>`, `{"a": [`, `{"a": [1,`, `{"a": "\ud83e\udd99`},
		inJSON:      {`{"a`, `{"a":`, `{"a": "`, `{"a": 1,`, `{"a": "b</para`},
		afterString: {`{"a": "b"`},
		nowhere: {
			`{"a": "b `, `{"a": "b\n`, `{"a": "\`, `{"a": "\u00`, `{"a": "\ud83e`, `{"a": `, `{"a": 1`, `{"a": [1]`,
			`{"a": ["b"`, `{"a": "b"}`, `{"a" "b`,
		},
	} {
		for _, text := range texts {
			var a Arguments
			a.Add(text)
			if got := a.Place(); got != want {
				t.Errorf("%s: got %d, want %d", text, got, want)
			}
		}
	}
}
