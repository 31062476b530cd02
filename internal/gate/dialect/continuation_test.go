// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"net/http"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
)

// spelled returns the JSON list of a text's tokens, which are its characters.
func spelled(text string) string { return encode(object{"tokens": []rune(text)}) }

// openingSGLang is an SGLang whose prompts open the reasoning.
func openingSGLang(path string, body []byte) (int, []byte, error) {
	request := gjson.ParseBytes(body)
	if path == "/tokenize" {
		return http.StatusOK, []byte(spelled("Go.<think>" + request.Get("messages.1.content").Str)), nil
	}
	var text []rune
	for _, token := range request.Get("tokens").Array() {
		text = append(text, rune(token.Int()))
	}
	return http.StatusOK, []byte(encode(object{"text": string(text)})), nil
}

// SGLang's grammar for GLM would forbid calls until the model closes its reasoning again.
func TestContinuation_SGLangExpectsNoMoreReasoning(t *testing.T) {
	const (
		plain     = `{"messages":[{"role":"user","content":"Go."}],"chat_template_kwargs":{"a":1}`
		withTools = plain + `,"tools":[{"type":"function","function":{"name":"f"}}]`
	)
	support := prefill.Support{Server: prefill.SGLang, Text: true, Reasoning: true, Close: "</think>"}
	for name, c := range map[string]struct{ request, text, arguments, prompt string }{
		"in text":       {withTools, "Sure", `{"a":1,"enable_thinking":false}`, "Go.<think>Hm.</think>Sure"},
		"in reasoning":  {withTools, "", `{"a":1}`, ""},
		"without tools": {plain, "Sure", `{"a":1}`, ""},
	} {
		output := Prefix{Reasoning: "Hm.", Text: c.text}
		next, err := Chat.Parse([]byte(c.request+"}")).Continuation(output, support, openingSGLang)
		got := gjson.ParseBytes(next.Body)
		tokens := ""
		if c.prompt != "" {
			tokens = gjson.Get(spelled(c.prompt), "tokens").Raw
		}
		if err != nil || got.Get("chat_template_kwargs").Raw != c.arguments || got.Get("input_ids").Raw != tokens {
			t.Errorf("%s: %s, %v", name, next.Body, err)
		}
	}
}
