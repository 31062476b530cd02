// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"net/http"
	"strings"
	"unicode/utf8"
)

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

// firstWord is the token ID of the first word of the vocabulary.
const firstWord = utf8.MaxRune + 1

// serveTokenize is vLLM's POST /tokenize, for a prompt or a chat. A word of the vocabulary is one
// token, as it is in a response, and so is every other code point.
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
	ids := []rune{}
	rest := c.Prompt
	for rest != "" {
		id, size := utf8.DecodeRuneInString(rest)
		for i, word := range vocabulary {
			if len(word) > size && strings.HasPrefix(rest, word) {
				id = firstWord + rune(i)
				size = len(word)
			}
		}
		ids = append(ids, id)
		rest = rest[size:]
	}
	writeJSON(w, http.StatusOK, object{"tokens": ids, "count": len(ids)})
}

// serveDetokenize is vLLM's POST /detokenize.
func (e *Engine) serveDetokenize(w http.ResponseWriter, r *http.Request) {
	var c struct{ Tokens []rune }
	if err := readJSON(w, r, &c, false); err != nil {
		e.dialect.fail(w, err)
		return
	}
	var prompt strings.Builder
	for _, id := range c.Tokens {
		if id >= firstWord && int(id-firstWord) < len(vocabulary) {
			prompt.WriteString(vocabulary[id-firstWord])
		} else {
			prompt.WriteRune(id)
		}
	}
	writeJSON(w, http.StatusOK, object{"prompt": prompt.String()})
}

// writeRenderedOllama is Ollama's response to a request with _debug_render_only.
func writeRenderedOllama(w http.ResponseWriter, model, prompt string) {
	writeJSON(w, http.StatusOK, object{"model": model, "_debug_info": object{"rendered_template": prompt}})
}
