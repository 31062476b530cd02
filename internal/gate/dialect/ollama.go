// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"fmt"
	"strings"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
)

var ollamaFields = fieldRules{}.
	with(continuable,
		"model messages prompt system template context raw images tools think stream options keep_alive truncate "+
			"shift logprobs top_logprobs").
	with(constraining, "format").with(replayable, "suffix")

// OllamaChat is Ollama's own chat API.
var OllamaChat = &Dialect{
	suffix:     "/api/chat",
	Framing:    NDJSON,
	Input:      []string{"messages"},
	Options:    "options",
	Limit:      "num_predict",
	fields:     ollamaFields,
	ErrorEvent: ollamaErrorEvent,
	NewWriter:  func(*Request) Writer { return newOllamaWriter(emptyOllamaMessage) },
	keepAlive:  func(r *Request) string { return ollamaChunk(string(r.Body), emptyOllamaMessage+`,"done":false`) },
	decode: func(data gjson.Result, e *Event) {
		message := data.Get("message")
		e.add(Reasoning, "message.thinking", message.Get("thinking"))
		e.add(Text, "message.content", message.Get("content"))
		if message.Get("tool_calls.0").Exists() {
			e.Tool = true
			e.Opaque = toolSent
		}
		decodeOllama(data, e)
	},
	inspect: func(r *Request) {
		r.checkConversation(r.values["messages"])
		r.probeWithLoadOptions()
	},
	support: convertedToChat,
	extend: func(request string, p Prefix, _ prefill.Post) (string, error) {
		return withMessage(request, object{"role": "assistant", "content": p.Text, "thinking": p.Reasoning}), nil
	},
}

// OllamaGenerate is Ollama's own completion API.
var OllamaGenerate = &Dialect{
	suffix:     "/api/generate",
	Framing:    NDJSON,
	Input:      []string{"context", "prompt"},
	Options:    "options",
	Limit:      "num_predict",
	fields:     ollamaFields,
	ErrorEvent: ollamaErrorEvent,
	NewWriter:  func(*Request) Writer { return newOllamaWriter(`"response":""`) },
	keepAlive:  func(r *Request) string { return ollamaChunk(string(r.Body), `"response":"","done":false`) },
	decode: func(data gjson.Result, e *Event) {
		e.add(Reasoning, "thinking", data.Get("thinking"))
		e.add(Text, "response", data.Get("response"))
		if data.Get("tool_calls.0").Exists() || data.Get("total").Exists() { // total: the progress of an image
			e.Opaque = unknownEvent
		}
		decodeOllama(data, e)
	},
	inspect: func(r *Request) {
		r.checkPrompt()
		r.replayIf(r.values["images"].Get("0").Exists(), "the prompt has images")
		r.probeWithLoadOptions()
		if r.values["raw"].Bool() {
			r.ProbeFields = ""
		}
	},
	support: func(r *Request, s prefill.Support) prefill.Support {
		return prefill.Support{Text: r.ProbeFields == "" || s.Server == prefill.Ollama, KeepsSpace: true}
	},
	extend: extendOllamaPrompt,
}

const emptyOllamaMessage = `"message":{"role":"assistant","content":""}`

func (r *Request) probeWithLoadOptions() {
	r.ProbeFields = set(r.ProbeFields, "options", loadOptions(r.values["options"]))
}

// loadOptions returns the options that make Ollama reload a model when they change.
func loadOptions(all gjson.Result) string {
	options := "{}"
	for name := range strings.FieldsSeq("num_ctx num_batch num_gpu main_gpu use_mmap num_thread") {
		if value := all.Get(name); value.Exists() {
			options = set(options, name, value.Raw)
		}
	}
	return options
}

func decodeOllama(data gjson.Result, e *Event) {
	switch done := data.Get("done"); {
	case done.IsBool():
		e.Finish = done.Bool()
		e.Done = done.Bool()
		e.Open = !done.Bool()
		e.Filler = !done.Bool()
	case e.fail(data.Get("error")):
		e.Fault = true // a request's own errors precede the stream
	default:
		e.Opaque = unknownEvent
		e.Done = data.Get("status").Str == "success"
	}
}

// extendOllamaPrompt has the server render the prompt, and appends the text. It then bypasses the
// template with one that adds nothing, because a raw request would return no context.
func extendOllamaPrompt(body string, p Prefix, post prefill.Post) (string, error) {
	if gjson.Get(body, "raw").Bool() {
		return extendPrompt(body, p, post)
	}
	render := func() (string, error) {
		_, response, err := post("/api/generate",
			[]byte(set(set(body, "stream", "false"), "_debug_render_only", "true")))
		return gjson.GetBytes(response, "_debug_info.rendered_template").Str, err
	}
	prompt, err := render()
	if err != nil {
		return "", err
	}
	body = set(replace(replace(body, "context", "null"), "prompt", encode(prompt+p.Text)), "template",
		`"{{ .Prompt }}"`)
	extended, err := render()
	if err == nil && (prompt == "" || extended != prompt+p.Text) {
		err = unverifiedText
	}
	return body, err
}

func ollamaErrorEvent(text string, _ []byte) []byte {
	return []byte(encode(object{"error": text}) + "\n")
}

// ollamaChunk returns an event with the model of a request or another event, and more members.
func ollamaChunk(from, members string) string {
	return push(encode(object{"model": gjson.Get(from, "model").Str, "created_at": time.Now().UTC()}), members) + "\n"
}

func newOllamaWriter(empty string) Writer {
	return &chunkWriter{
		usage:         usagePaths{input: "prompt_eval_count", output: "eval_count"},
		limitHasInput: true,
		atLimit: func(first string, p Prefix) string {
			return ollamaChunk(
				first,
				empty+
					fmt.Sprintf(`,"done":true,"done_reason":"length","prompt_eval_count":%d,"eval_count":%d`,
						p.InputTokens, p.Tokens),
			)
		},
	}
}
