// SPDX-License-Identifier: Apache-2.0

package evidence

import (
	"strings"
	"testing"
)

func TestDefect(t *testing.T) {
	for text, want := range map[string]string{
		"":                              Empty,
		" \n\n ":                        Empty,
		"!!!!!!!!":                      Repeated,
		strings.Repeat(" the", 6):       Repeated,
		strings.Repeat("的", 8):          Repeated,
		strings.Repeat("<unused32>", 8): Repeated,
		"!!!":                           "",
		"1":                             "",
		" 9, 10, 11,":                   "",
		"Well........":                  "",
	} {
		if got := Defect(text); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestReadAnswer(t *testing.T) {
	for document, want := range map[string]Answer{
		`{"choices":[{"text":"a"}],"usage":{"completion_tokens":3}}`:                           {Text: "a", Tokens: 3},
		`{"choices":[{"message":{"role":"assistant","content":null,"reasoning":"r"}}]}`:        {Text: "r"},
		`{"choices":[{"message":{"content":"","tool_calls":[]}}]}`:                             {},
		`{"choices":[{"message":{"content":"","tool_calls":[{"id":"c"}]}}]}`:                   {Tool: true},
		`{"content":[{"type":"text","text":"a"}],"usage":{"output_tokens":9}}`:                 {Text: "a", Tokens: 9},
		`{"content":[{"type":"tool_use","name":"f"}]}`:                                         {Tool: true},
		`{"output":[{"type":"message","content":[{"type":"output_text","text":"abcdefgh"}]}]}`: {Text: "abcdefgh", Tokens: 2},
		`{"output":[{"type":"function_call"}]}`:                                                {Tool: true},
		`{"message":{"role":"assistant","content":"a"},"eval_count":2}`:                        {Text: "a", Tokens: 2},
		`{"response":"a","done":true}`:                                                         {Text: "a"},
		`{"content":"a","tokens_predicted":4}`:                                                 {Text: "a", Tokens: 4},
	} {
		if got, ok := ReadAnswer([]byte(document)); !ok || got != want {
			t.Errorf("%s: got %+v, %v", document, got, ok)
		}
	}

	for _, other := range []string{``, `[1]`, `{"data":[]}`, `{"response":"","done_reason":"load"}`} {
		if got, ok := ReadAnswer([]byte(other)); ok {
			t.Errorf("%s is read as %+v", other, got)
		}
	}
}

func TestAnswer_IsUnusable(t *testing.T) {
	for document, want := range map[string]bool{
		`{"choices":[{"text":"","finish_reason":"stop"}]}`:                 true,
		`{"choices":[{"text":"!!!!!!!!","finish_reason":"length"}]}`:       true,
		`{"choices":[{"text":"","finish_reason":"length"}]}`:               false,
		`{"choices":[{"text":"\n","finish_reason":"stop"}]}`:               false,
		`{"choices":[{"message":{"content":null,"audio":{"data":"AA"}}}]}`: false,
		`{"content":[],"stop_reason":"max_tokens"}`:                        false,
		`{"status":"incomplete","output":[]}`:                              false,
		`{"response":"","done_reason":"length"}`:                           false,
	} {
		if answer, _ := ReadAnswer([]byte(document)); answer.IsUnusable() != want {
			t.Errorf("%s: got %v", document, !want)
		}
	}
}
