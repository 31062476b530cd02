// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// Responses is the OpenAI Responses API.
var Responses = &Dialect{
	suffix: "/responses",
	Input:  []string{"input"},
	Limit:  "max_output_tokens",
	Stores: true,
	fields: commonFields.with(continuable, "input instructions text include max_tool_calls client_metadata").with(
		replayable,
		"truncation",
	),
	ErrorEvent: func(text string, last []byte) []byte {
		// The API defines the flat fields, but the SDKs raise only on "error".
		detail := openAIError(http.StatusBadGateway, text)
		return []byte(typedEvent("error", object{
			"message": text, "param": nil, "code": detail["code"], "error": detail,
			"sequence_number": gjson.GetBytes(last, "sequence_number").Int() + 1,
		}))
	},
	NewWriter: func(*Request) Writer { return new(responsesWriter) },
	decode:    decodeResponses,
	stateful:  usesServerState,
	inspect: func(r *Request) {
		if input := r.values["input"]; input.Type != gjson.String {
			r.checkConversation(input)
		}
		r.checkFormat("text.format", r.values["text"].Get("format"))
		if effort := r.values["reasoning"].Get("effort"); effort.Str != "" {
			r.ProbeFields = set(r.ProbeFields, "reasoning_effort", effort.Raw)
		}
		r.replayIf(strings.Contains(r.values["include"].Raw, "logprobs"), "the response includes logprobs")
	},
	support: convertedToChat,
	toChat:  responsesToChat,
	extend:  extendResponses,
}

// repeatableTools are the types of tools that the client runs, or that only read or generate if a
// server runs them. A response in which a server has run one is not continued.
var repeatableTools = strings.Fields(`function custom namespace local_shell apply_patch computer computer_use_preview
	tool_search file_search image_generation`)

// HasActingTools reports whether a request lists a tool that has side effects if its server runs
// it.
func (e Endpoint) HasActingTools(request gjson.Result) bool {
	if e.Dialect != Responses {
		return false
	}
	for name, value := range jsonscan.Members(request.Raw) {
		if name == "tools" && slices.ContainsFunc(gjson.Parse(value).Array(), func(tool gjson.Result) bool {
			kind := tool.Get("type").Str
			return !slices.Contains(repeatableTools, kind) && !strings.HasPrefix(kind, "web_search")
		}) {
			return true
		}
	}
	return false
}

func usesServerState(request gjson.Result) bool {
	for name, value := range jsonscan.Members(request.Raw) {
		stateful := false
		switch name {
		case "previous_response_id", "conversation", "prompt":
			stateful = gjson.Parse(value).String() != ""
		case "background":
			stateful = gjson.Parse(value).Bool()
		case "input":
			stateful = strings.HasPrefix(value, "[") && gjson.Get(value, `#(type=="item_reference")`).Exists()
		}
		if stateful {
			return true
		}
	}
	return false
}

func extendResponses(request string, p Prefix, _ prefill.Post) (string, error) {
	// llama.cpp reads content, and Ollama encrypted_content.
	return withItems(request, p, object{"encrypted_content": p.Reasoning}, object{}), nil
}

// withItems adds output to a request's input. reasoning and message have the fields that depend on
// the server.
func withItems(request string, p Prefix, reasoning, message object) string {
	input := gjson.Get(request, "input")
	items := input.Raw
	if input.Type == gjson.String {
		items = `[{"role":"user","content":` + items + `}]`
	}
	if p.Reasoning != "" {
		maps.Copy(reasoning, object{
			"type":    "reasoning",
			"summary": []object{},
			"content": []object{{"type": "reasoning_text", "text": p.Reasoning}},
		})
		items = push(items, encode(reasoning))
	}
	if p.Text != "" || p.Answering {
		maps.Copy(message, object{
			"type":    "message",
			"role":    "assistant",
			"status":  "incomplete",
			"content": []object{{"type": "output_text", "text": p.Text}},
		})
		items = push(items, encode(message))
	}
	return replace(request, "input", items)
}

func decodeResponses(data gjson.Result, e *Event) {
	e.Type = data.Get("type").Str
	kind, ok := strings.CutPrefix(e.Type, "response.")
	e.Open = ok && strings.Contains(kind, ".")
	switch kind {
	case "created", "in_progress":
		e.Open = true
	case "output_text.delta":
		e.Filler = true
		e.add(Text, "delta", data.Get("delta"))
	case "reasoning_text.delta", "reasoning_summary_text.delta":
		e.Filler = true
		e.add(Reasoning, "delta", data.Get("delta"))
	case "content_part.added", "reasoning_part.added", "reasoning_summary_part.added":
		if data.Get("content_index").Int()+data.Get("summary_index").Int() > 0 {
			e.Opaque = severalParts
		}
	case "output_text.done", "reasoning_text.done", "reasoning_summary_text.done", "content_part.done",
		"reasoning_part.done", "reasoning_summary_part.done":
	case "output_item.added", "output_item.done":
		// A completed item proves nothing: vLLM and SGLang complete the item of an aborted
		// response.
		if item := data.Get("item.type").Str; item != "message" && item != "reasoning" {
			e.Tool = true
			e.Opaque = toolSent
			e.Function = item == "function_call" && data.Get("item.namespace").Str == ""
		}
		if e.Function && kind == "output_item.added" {
			e.Function = data.Get("item.arguments").Str == ""
			e.add(callTrack+itemID(data.Raw)+nameSuffix, "item.name", data.Get("item.name"))
		}
	case "function_call_arguments.delta", "function_call_arguments.done":
		e.Tool = true
		e.Opaque = toolSent
		e.Function = true
		e.add(callTrack+data.Get("item_id").Str+argumentsSuffix, "delta", data.Get("delta"))
	case "custom_tool_call_input.delta", "custom_tool_call_input.done":
		e.Tool = true
		e.Opaque = toolSent
	case "completed", "incomplete":
		if status := data.Get("response.status").Str; status == "cancelled" || status == "failed" {
			e.abort("the response has the status " + status)
		} else {
			e.Finish = true
			e.Done = true
			e.Truncated = kind == "incomplete"
		}
	case "failed":
		e.Done = true
		if !e.fail(data.Get("response.error")) {
			e.Error = "the response failed"
			e.Fault = true
		}
	default:
		if !e.fail(data.Get("error")) && (kind != "error" || !e.fail(data)) {
			e.Opaque = unknownEvent
		}
	}
}
