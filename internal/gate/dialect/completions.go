// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
)

// Completions is the OpenAI text completions API.
var Completions = &Dialect{
	suffix: "/completions", Input: []string{"prompt"}, Limit: "max_tokens", fields: commonFields,
	ErrorEvent: openAIErrorEvent,
	NewWriter:  func(r *Request) Writer { return newOpenAIWriter(r, `"text":""`) },
	decode: func(data gjson.Result, e *Event) {
		e.add(Text, "choices.0.text", decodeChunk(data, "text", e))
		if e.FromOllama {
			e.ReplayOnly = templatedPrompt
		}
	},
	inspect: func(r *Request) {
		r.checkPrompt()
		if r.values["max_tokens"].Type == gjson.Number {
			r.ProbeFields = ""
		}
	},
	support: func(r *Request, s prefill.Support) prefill.Support {
		// Without max_tokens, servers other than llama.cpp apply a default that would start again.
		return prefill.Support{Text: r.ProbeFields == "" || s.Server == prefill.LlamaCpp, KeepsSpace: true}
	},
	extend: extendPrompt,
}

var templatedPrompt = &Obstacle{
	CauseServer,
	"Ollama cannot continue a text completion, because it wraps the prompt in a template",
}

// checkPrompt requires a prompt to which text can be appended.
func (r *Request) checkPrompt() {
	prompt := r.values["prompt"]
	if prompt.IsArray() && prompt.Get("1").Exists() && prompt.Get("0").Type != gjson.Number {
		r.Multiple = true
		r.Unsupported = &Obstacle{
			CauseRequest,
			"the request has multiple prompts: only a single response can be continued",
		}
	}
	r.replayIf(prompt.Type != gjson.String, "the prompt is not a string")
	r.checkFormat("response_format", r.values["response_format"])
}

func extendPrompt(body string, p Prefix, _ prefill.Post) (string, error) {
	return replace(body, "prompt", encode(gjson.Get(body, "prompt").Str+p.Text)), nil
}
