// SPDX-License-Identifier: Apache-2.0

package resume

import (
	"strings"
	"testing"

	"github.com/tidwall/gjson"
)

func TestNew(t *testing.T) {
	const chat, text = "/v1/chat/completions", "/v1/completions"
	for _, c := range []struct {
		path, request string
		// same and any are what the refusals contain; empty: there is none.
		same, any string
	}{
		{chat, `{"messages":[],"temperature":0}`, "", ""},
		{
			chat,
			`{"messages":[],"temperature":0.0,"n":1,"logprobs":false,"tools":[{}],"response_format":{"type":"text"}}`,
			"",
			"",
		},
		{chat, `{"messages":[],"temperature":1,"seed":7}`, "", ""},
		{
			chat,
			`{"messages":[],"temperature":1}`,
			"another server would generate a different response, and the route allows only an identical replay",
			"",
		},
		{chat, `{"messages":[]}`, "temperature", ""},
		{chat, `{"messages":[],"temperature":0,"n":2}`, "n is 2", "n is 2"},
		{chat, `{"messages":[],"temperature":0,"logprobs":true}`, "logprobs", "logprobs"},
		{text, `{"prompt":"x","max_tokens":5,"temperature":0,"logprobs":0}`, "logprobs", "logprobs"},
		{text, `{"prompt":["x","y"],"max_tokens":5,"temperature":0}`, "multiple prompts", "multiple prompts"},
		{text, `{"prompt":[1,2],"max_tokens":5,"temperature":0}`, "", ""},
		{text, `{"prompt":[1,2],"max_tokens":5}`, "temperature", "not a string"},
		{text, `{"prompt":"x","max_tokens":5,"echo":true}`, "temperature", "echo"},
		{text, `{"prompt":"x"}`, "temperature", "max_tokens"},
		{text, `{"prompt":"x","max_tokens":5,"best_of":3}`, "best_of", "best_of"},
		{chat, `{"messages":[],"response_format":{"type":"json_object"}}`, "temperature", "grammar"},
		{chat, `{"messages":[],"response_format":{"type":"json_object"},"temperature":0}`, "", ""},
		{chat, `{"messages":[],"tool_choice":"required"}`, "temperature", "grammar"},
		{chat, `{"messages":[],"guided_regex":"a+"}`, "temperature", "guided_regex"},
		{
			chat,
			`{"messages":[{"role":"user"},{"role":"assistant"}]}`,
			"temperature",
			"already continues an assistant message",
		},
		{chat, `{"prompt":"x"}`, "temperature", "no messages"},
		{chat, `{"messages":[]`, "not JSON", "not JSON"},
	} {
		for mode, want := range map[Mode]string{Same: c.same, Any: c.any} {
			_, err := New(mode, c.path, []byte(c.request))
			if want == "" && err != nil || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
				t.Errorf("%s of %s: %v, want %q", mode, c.request, err, want)
			}
		}
	}
}

func TestCompletion(t *testing.T) {
	for path, want := range map[string]bool{
		"/v1/chat/completions": true,
		"/v1/completions":      true,
		"/x/v1/completions":    true,
		"/v1/embeddings":       false,
		"/v1/responses":        false,
	} {
		if Completion(path) != want {
			t.Errorf("%s: %v", path, !want)
		}
	}
}

// FuzzRequest: a client may ask anything.
func FuzzRequest(f *testing.F) {
	f.Add([]byte(chatRequest), "said so far\n", true)
	f.Add([]byte(textRequest), "“half", false)
	f.Add([]byte(`{"messages":[{"role":"user","content":"x"}],"max_tokens":1e99,"min_tokens":-3}`), "", true)
	f.Fuzz(func(t *testing.T, body []byte, text string, chat bool) {
		path := map[bool]string{true: chatPath, false: textPath}[chat]
		s, err := New(Any, path, body)
		if err != nil {
			return
		}
		event := map[bool]string{true: `{"delta":{"content":`, false: `{"text":`}[chat] +
			string(gjson.AppendJSONString(nil, text)) + strings.Repeat("}", map[bool]int{true: 2, false: 1}[chat])
		if _, err := s.Feed([]byte("data: {\"choices\":[" + event + "]}\n\n")); err != nil {
			t.Fatal(err)
		}
		if next, err := s.Next(); err == nil && !gjson.ValidBytes(next) {
			t.Errorf("the next request is %q", next)
		}
	})
}
