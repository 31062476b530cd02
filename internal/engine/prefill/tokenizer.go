// SPDX-License-Identifier: Apache-2.0

package prefill

import (
	"encoding/json"
	"maps"
	"strings"

	"github.com/tidwall/gjson"
)

// renderTokens has vLLM or SGLang tokenize a chat request, and returns its response from /detokenize.
func (p *prober) renderTokens(request object) gjson.Result {
	tokens := p.call("/tokenize", request).Get("tokens")
	p.tokens = int(tokens.Get("#").Int())
	if !tokens.Get("0").Exists() {
		return gjson.Result{}
	}
	return p.call("/detokenize", object{
		"model":               request["model"],
		"tokens":              json.RawMessage(tokens.Raw),
		"skip_special_tokens": false,
	})
}

// probeTokenizer checks vLLM and SGLang, which render a prompt by tokenizing it.
func (p *prober) probeTokenizer() Support {
	var s Support
	// renderSample takes the assistant's message, if any, and the request's flags.
	renderSample := func(c sample, assistant, flags object) string {
		request := withoutFlags(p.fields)
		maps.Copy(request, flags)
		c.addTo(request, VLLM, assistant)
		rendered := p.renderTokens(request)
		if rendered.Get("text").Exists() {
			s.Server = SGLang
		} else if rendered.Get("prompt").Exists() {
			s.Server = VLLM
		}
		return rendered.Get("text").Str + rendered.Get("prompt").Str
	}
	render := func(assistant, flags object) string { return renderSample(sample{}, assistant, flags) }
	prompt := render(nil, nil)
	continued := object{"continue_final_message": true}
	whole := object{"add_generation_prompt": false}
	if s.Server == VLLM {
		maps.Copy(continued, whole)
		whole = continued
	}
	if s.Server == Unknown {
		return s
	}
	withText := render(message("", sampleText), continued)
	s.Text = strings.HasSuffix(withText, sampleText)
	if !s.Text {
		return s
	}
	s.comparePrompts(prompt, withText, func(c sample, last object) string {
		if last == nil {
			return renderSample(c, nil, nil)
		}
		return renderSample(c, last, continued)
	})
	s.KeepsSpace = strings.HasSuffix(render(message("", sampleText+sampleSpace), continued), sampleText+sampleSpace)
	both := render(message(sampleReasoning, sampleText), whole)
	s.Open, s.Close = findTags(prompt, both)
	if s.Server == VLLM {
		s.TextAfterReasoning = strings.HasSuffix(both, sampleText) &&
			strings.Contains(both, sampleReasoning) &&
			Keeps(both, prompt)
		s.Reasoning = s.Close != "" &&
			strings.TrimSpace(render(
				message(sampleReasoning, ""),
				continued,
			)) == strings.TrimSpace(prompt+s.Open+sampleReasoning+s.Close)
	} else {
		s.Reasoning = s.Close != "" &&
			render(message("", s.Open+sampleReasoning), continued) == prompt+s.Open+sampleReasoning
		s.TextAfterReasoning = s.Reasoning
	}
	return s
}
