// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"encoding/json"
	"net/http"
	"testing"
)

func TestRenderedPromptEndsWithThePrefill(t *testing.T) {
	const end = `café \n"`
	body := object{
		"model":                  DefaultModel,
		"continue_final_message": true,
		"add_generation_prompt":  false,
		"_debug_render_only":     true,
		"messages": []object{
			{"role": "user", "content": "hello"},
			{"role": "assistant", "content": "café \n"},
		},
	}
	for path, dialect := range map[string]string{
		"/apply-template":      "llamacpp",
		"/api/chat":            "ollama",
		"/v1/chat/completions": "ollama",
	} {
		want(t, http.MethodPost, start(t, Config{Dialect: dialect}).URL()+path, body, http.StatusOK, end)
	}
	url := start(t, Config{Dialect: "vllm"}).URL()
	ids := want(t, http.MethodPost, url+"/tokenize", body, http.StatusOK, "tokens")
	want(t, http.MethodPost, url+"/detokenize", json.RawMessage(ids.body), http.StatusOK, end)
}
