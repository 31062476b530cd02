// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"strings"
	"testing"
)

func TestConversation(t *testing.T) {
	const more = `,{"role":"assistant","content":"a"},{"role":"user","content":"b"}]}`
	for _, c := range []struct {
		dialect      *Dialect
		first, later string
	}{
		{Chat, `{"messages":[{"role":"system","content":"LONG"},{"role":"user","content":"ID"}]}`, `{"messages":[{"role":"system","content":"LONG"},{"role":"user","content":"ID"}` + more},
		{Chat, `{"prompt_cache_key":"ID"}`, `{"prompt_cache_key":"ID","messages":[{}` + more},
		{OllamaChat, `{"messages":[{"role":"user","content":"LONG"},{"role":"user","content":"ID"}]}`, `{"messages":[{"role":"user","content":"LONG"},{"role":"user","content":"ID"}` + more},
		{Messages, `{"messages":[{"role":"user","content":[{"type":"text","text":"ID","cache_control":{}}]}]}`, `{"messages":[{"role":"user","content":"ID"}` + more},
		{Responses, `{"input":"ID"}`, `{"input":[{"role":"user","content":"ID"},{"type":"function_call"}` + more},
		{Completions, `{"prompt":"LONG ID<|im_start|>assistant"}`, `{"prompt":"LONG ID<|im_start|>assistant a b<|im_start|>assistant"}`},
	} {
		key := func(body, id string) [32]byte {
			return c.dialect.Conversation([]byte(strings.NewReplacer("LONG", strings.Repeat("x", 1e4), "ID", id).Replace(body)))
		}
		if key(c.first, "1") != key(c.later, "1") || key(c.first, "1") == key(c.first, "2") {
			t.Errorf("wrong key for %s", c.first)
		}
	}
}
