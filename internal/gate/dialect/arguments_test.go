// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"encoding/json"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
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

var xmlCalls = prefill.CallSyntax{
	Open:        "<call=",
	AfterName:   ">\n<key=",
	AfterKey:    ">\n",
	AfterValue:  "\n</key>\n<key=",
	Close:       "\n</key>\n</call>",
	NoArguments: ">\n</call>",
}

// Wherever a tagged call can be continued, its start and the rest of its text give the same JSON.
func TestTaggedRest(t *testing.T) {
	schema := gjson.Parse(`{"properties": {"digits": {"type": "string"}, "n": {"type": ["integer", "null"]},
		"maybe": {"anyOf": [{"type": "string"}, {"type": "null"}]}, "mode": {"$ref": "#/$defs/M"}},
		"$defs": {"M": {"enum": ["644", "755"]}}}`)
	for _, whole := range []string{
		`{}`,
		`{"text": "a", "mode": "644"}`,
		`{"text": "a \"b\"\n <c> é", "digits": "12", "n": 3, "maybe": "4", "list": [1, {"a": "b\n"}], "last": true}`,
	} {
		written := xmlCalls.Write(prefill.Call{Name: "f", Arguments: whole})
		for cut := range whole {
			var state Arguments
			state.Add(whole[:cut])
			if !state.Place().Continues(prefill.Support{Server: prefill.SGLang, Calls: xmlCalls}) {
				continue
			}
			start := writeStart(xmlCalls, prefill.Call{Name: "f", Arguments: whole[:cut]}, &state)
			text, isStart := strings.CutPrefix(written, start)
			reader := newTaggedRest(xmlCalls, schema, &state)
			got := whole[:cut]
			if !state.hasKey {
				got = "" // the converter drops a second brace
			}
			for _, r := range text {
				rest, _ := reader.add(string(r))
				got += rest
			}
			if !isStart || got != whole {
				t.Errorf("after %s, the server gets %q and the client %s", whole[:cut], start, got)
			}
		}
	}
}

func TestTaggedRest_Refuses(t *testing.T) {
	schema := gjson.Parse(`{"properties": {"n": {"type": "integer"}}}`)
	for _, text := range []string{"b</key>\n<key=c>\nd", "b\n</key>\n<key=c>", "b\n</key>\n<key=n>\nmany"} {
		var state Arguments
		state.Add(`{"a": "a`)
		if got, err := newTaggedRest(xmlCalls, schema, &state).add(text + xmlCalls.Close); err == nil {
			t.Errorf("%q became %s", text, got)
		}
	}
}
