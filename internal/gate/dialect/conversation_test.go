// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"net/http"
	"strings"
	"testing"

	"github.com/tidwall/gjson"
)

func TestConversation(t *testing.T) {
	const more = `,{"role":"assistant","content":"a"},{"role":"user","content":"b"}]}`
	for _, c := range []struct {
		dialect      *Dialect
		first, later string
	}{
		{
			Chat,
			`{"messages":[{"role":"system","content":"LONG"},{"role":"user","content":"ID"}]}`,
			`{"messages":[{"role":"system","content":"LONG"},{"role":"user","content":"ID"}` + more,
		},
		{Chat, `{"prompt_cache_key":"ID"}`, `{"prompt_cache_key":"ID","messages":[{}` + more},
		{
			OllamaChat,
			`{"messages":[{"role":"user","content":"LONG"},{"role":"user","content":"ID"}]}`,
			`{"messages":[{"role":"user","content":"LONG"},{"role":"user","content":"ID"}` + more,
		},
		{
			Messages,
			`{"messages":[{"role":"user","content":[{"type":"text","text":"ID","cache_control":{}}]}]}`,
			`{"messages":[{"role":"user","content":"ID"}` + more,
		},
		{Responses, `{"input":"ID"}`, `{"input":[{"role":"user","content":"ID"},{"type":"function_call"}` + more},
		{
			Completions,
			`{"prompt":"LONG ID<|im_start|>assistant"}`,
			`{"prompt":"LONG ID<|im_start|>assistant a b<|im_start|>assistant"}`,
		},
	} {
		key := func(body, id string) [32]byte {
			return c.dialect.Conversation(nil,
				gjson.Parse(strings.NewReplacer("LONG", strings.Repeat("x", 1e4), "ID", id).Replace(body)).Get)
		}
		if key(c.first, "1") != key(c.later, "1") || key(c.first, "1") == key(c.first, "2") {
			t.Errorf("wrong key for %s", c.first)
		}
	}
}

func TestConversation_SurvivesCompaction(t *testing.T) {
	key := func(first string, header ...string) [32]byte {
		h := http.Header{}
		for i := 0; i < len(header); i += 2 {
			h.Set(header[i], header[i+1])
		}
		return Messages.Conversation(h, gjson.Parse(`{"messages":[{"role":"user","content":"`+first+`"}]}`).Get)
	}
	for _, name := range []string{
		"x-claude-code-session-id", "session-id", "session_id", "x-session-id", "x-session-affinity",
	} {
		if key("task", name, "1") != key("summary", name, "1") {
			t.Errorf("%s: the compacted conversation has another key", name)
		}
		if key("task", name, "1") == key("task", name, "2") {
			t.Errorf("%s: two sessions share a key", name)
		}
	}
	if key("task", "x-claude-code-session-id",
		"1") == key("task", "x-claude-code-session-id", "1", "x-claude-code-agent-id", "a") {
		t.Error("a subagent has the key of its session")
	}
}
