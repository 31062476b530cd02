// SPDX-License-Identifier: Apache-2.0

package engine

import "net/http"

// render returns the prompt that the model gets for a chat request.
func (e *Engine) render(c completionRequest) string {
	return Chat(c.Messages, c.ContinueFinalMessage || e.dialect.goesOn)
}

// serveApplyTemplate is llama.cpp's POST /apply-template.
func (e *Engine) serveApplyTemplate(w http.ResponseWriter, r *http.Request) {
	var c completionRequest
	if err := readJSON(w, r, &c, false); err != nil {
		e.dialect.fail(w, err)
		return
	}
	writeJSON(w, http.StatusOK, object{"prompt": e.render(c)})
}

// serveTokenize is vLLM's POST /tokenize, for a prompt or a chat. Each code point is one token.
func (e *Engine) serveTokenize(w http.ResponseWriter, r *http.Request) {
	var c struct {
		completionRequest
		Prompt string `json:"prompt"`
	}
	if err := readJSON(w, r, &c, false); err != nil {
		e.dialect.fail(w, err)
		return
	}
	if len(c.Messages) > 0 {
		c.Prompt = e.render(c.completionRequest)
	}
	ids := []rune(c.Prompt)
	writeJSON(w, http.StatusOK, object{"tokens": ids, "count": len(ids)})
}

// serveDetokenize is vLLM's POST /detokenize.
func (e *Engine) serveDetokenize(w http.ResponseWriter, r *http.Request) {
	var c struct{ Tokens []rune }
	if err := readJSON(w, r, &c, false); err != nil {
		e.dialect.fail(w, err)
		return
	}
	writeJSON(w, http.StatusOK, object{"prompt": string(c.Tokens)})
}

// writeRenderedOllama is Ollama's response to a request with _debug_render_only.
func writeRenderedOllama(w http.ResponseWriter, model, prompt string) {
	writeJSON(w, http.StatusOK, object{"model": model, "_debug_info": object{"rendered_template": prompt}})
}
