// SPDX-License-Identifier: Apache-2.0

package prefill

import (
	"encoding/json"
	"maps"
	"strings"
)

// maxTag bounds what a template puts around reasoning.
const maxTag = 100

// probeTokenizer checks vLLM and SGLang, which render a prompt by tokenizing it.
func (p *prober) probeTokenizer() Support {
	var s Support
	// render takes the assistant's message, if any, and the request's flags.
	render := func(assistant, flags object) string {
		request, messages := maps.Clone(p.fields), []object{{"role": "user", "content": "Hello"}}
		delete(request, "add_generation_prompt")
		delete(request, "continue_final_message")
		if maps.Copy(request, flags); assistant != nil {
			messages = append(messages, assistant)
		}
		request["messages"] = messages
		tokens := p.call("/tokenize", request).Get("tokens")
		if !tokens.Get("0").Exists() {
			return ""
		}
		rendered := p.call("/detokenize", object{"model": request["model"], "tokens": json.RawMessage(tokens.Raw), "skip_special_tokens": false})
		if rendered.Get("text").Exists() {
			s.Server = SGLang
		} else if rendered.Get("prompt").Exists() {
			s.Server = VLLM
		}
		return rendered.Get("text").Str + rendered.Get("prompt").Str
	}
	prompt := render(nil, nil)
	continued, whole := object{"continue_final_message": true}, object{"add_generation_prompt": false}
	if s.Server == VLLM {
		maps.Copy(continued, whole)
		whole = continued
	}
	continues := func(text string) bool { return strings.HasSuffix(render(message("", text), continued), text) }
	if s.Text = s.Server != Unknown && continues(sampleText); !s.Text {
		return s
	}
	s.KeepsSpace = continues(sampleText + sampleSpace)
	both := render(message(sampleReasoning, sampleText), whole)
	s.Open, s.Close = findTags(prompt, both)
	if s.Server == VLLM {
		s.TextAfterReasoning = strings.HasSuffix(both, sampleText) && strings.Contains(both, sampleReasoning)
		s.Reasoning = s.Close != "" && strings.TrimSpace(render(message(sampleReasoning, ""), continued)) == strings.TrimSpace(prompt+s.Open+sampleReasoning+s.Close)
	} else {
		s.Reasoning = s.Close != "" && render(message("", s.Open+sampleReasoning), continued) == prompt+s.Open+sampleReasoning
		s.TextAfterReasoning = s.Reasoning
	}
	return s
}

// findTags compares the prompt for a new message with the rendering of the sample message.
func findTags(prompt, rendered string) (opening, closing string) {
	rest, samePrompt := strings.CutPrefix(rendered, prompt)
	opening, rest, _ = strings.Cut(rest, sampleReasoning)
	closing, _, found := strings.Cut(rest, sampleText)
	if !samePrompt || !found || strings.TrimSpace(closing) == "" || len(opening)+len(closing) > maxTag {
		return "", ""
	}
	return opening, closing
}
