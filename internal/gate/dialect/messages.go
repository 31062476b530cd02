// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"cmp"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
)

// Messages is the Anthropic Messages API.
var Messages = &Dialect{
	suffix: "/v1/messages",
	Input:  []string{"messages"},
	Limit:  "max_tokens",
	fields: commonFields.with(continuable,
		"system stop_sequences thinking output_config output_format cache_control context_management"),
	ErrorEvent: func(text string, _ []byte) []byte {
		detail := openAIError(http.StatusBadGateway, text)
		detail["type"] = "api_error"
		return []byte(typedEvent("error", object{"error": detail}))
	},
	NewWriter: func(*Request) Writer { return new(messagesWriter) },
	keepAlive: func(*Request) string { return typedEvent("ping", object{}) },
	decode:    decodeMessages,
	inspect: func(r *Request) {
		r.checkConversation(r.values["messages"])
		r.checkFormat("output_format", r.values["output_format"])
		r.checkFormat("output_config", r.values["output_config"].Get("format"))
		if arguments := thinkingArguments(r.values["thinking"]); r.values["thinking"].Get("type").Str == "disabled" {
			r.ProbeFields = set(r.ProbeFields, "chat_template_kwargs", arguments)
		}
	},
	support: convertedToChat,
	toChat:  messagesToChat,
	extend: func(request string, p Prefix, _ prefill.Post) (string, error) {
		var blocks []object
		if p.Reasoning != "" {
			blocks = append(blocks, object{"type": "thinking", "thinking": p.Reasoning, "signature": ""})
		}
		if p.Text != "" {
			blocks = append(blocks, object{"type": "text", "text": p.Text})
		}
		return withMessage(request, object{"role": "assistant", "content": blocks}), nil
	},
}

// messagesErrors are the API's error types for the gate's refusals.
var messagesErrors = map[int]string{
	http.StatusUnauthorized:          "authentication_error",
	http.StatusNotFound:              "not_found_error",
	http.StatusForbidden:             "permission_error",
	http.StatusRequestEntityTooLarge: "request_too_large",
	http.StatusTooManyRequests:       "rate_limit_error",
}

func decodeMessages(data gjson.Result, e *Event) {
	e.Type = data.Get("type").Str
	e.Open = e.Type == "message_start" || strings.HasPrefix(e.Type, "content_block_")
	switch e.Type {
	case "message_start", "content_block_stop":
	case "content_block_start":
		block := data.Get("content_block")
		if kind := block.Get("type").Str; kind == "tool_use" {
			e.Tool = true
			e.Opaque = toolSent
			e.Function = len(block.Get("input").Map()) == 0
			e.add(callTrack+data.Get("index").Raw+nameSuffix, "content_block.name", block.Get("name"))
		} else if kind != "text" && kind != "thinking" || block.Get(kind).Str != "" {
			e.Opaque = unknownEvent
		}
	case "content_block_delta":
		switch delta := data.Get("delta"); delta.Get("type").Str {
		case "text_delta":
			e.Filler = true
			e.add(Text, "delta.text", delta.Get("text"))
		case "thinking_delta":
			e.Filler = true
			e.add(Reasoning, "delta.thinking", delta.Get("thinking"))
		case "signature_delta":
		case "input_json_delta":
			e.Tool = true
			e.Opaque = toolSent
			e.Function = true
			e.add(callTrack+data.Get("index").Raw+argumentsSuffix, "delta.partial_json", delta.Get("partial_json"))
		default:
			e.Opaque = unknownEvent
		}
	case "message_delta":
		reason := data.Get("delta.stop_reason").Str
		e.Finish = reason != ""
		e.Truncated = reason == "max_tokens"
		if !e.Finish {
			e.abort("the message has no stop_reason")
		}
	case "message_stop":
		e.Done = true
	case "ping":
		e.Ping = true
	default:
		// llama.cpp sends an error without the envelope.
		if !e.fail(data.Get("error")) && (!data.Get("code").Exists() || !e.fail(data)) {
			e.Opaque = unknownEvent
		}
	}
}

// messagesWriter maps the content blocks of later servers to those that the client has.
type messagesWriter struct {
	blocks   []contentBlock
	switched bool
	tokens   int
	// hasCall is set from the first tool call on. No later block continues an earlier one.
	hasCall bool
}

type contentBlock struct {
	kind string
	open bool
	// source is the block's index at the current server, or unclaimed.
	source int64
}

const unclaimed = math.MinInt64

func (w *messagesWriter) Switch(p Prefix) {
	w.switched = true
	w.tokens = p.Tokens
	for i := range w.blocks {
		w.blocks[i].source = unclaimed
	}
	if last := len(w.blocks) - 1; len(p.Calls) > 0 && last >= 0 {
		w.blocks[last].source = int64(last) // the emitter continues the call under this index
	}
}

func (w *messagesWriter) Write(e *Event, data string) (before, after string) {
	switch {
	case e.Type == "content_block_start":
		return w.start(e, data)
	case e.Type == "content_block_stop" && w.switched && w.hasCall:
		// llama.cpp leaves all blocks open until the end. Some agents order them by their ends.
		after = w.inBlock(e, data)
		return w.stopUnclaimed(), after
	case e.Type == "content_block_stop", w.switched && e.Type == "content_block_delta":
		return "", w.inBlock(e, data)
	case w.switched && e.Type == "message_start":
		return "", ""
	case w.switched && e.Type == "message_delta":
		return w.stopUnclaimed(), usagePaths{input: "usage.input_tokens", output: "usage.output_tokens"}.correct(
			data,
			w.tokens,
		)
	}
	return "", data
}

func (w *messagesWriter) start(e *Event, data string) (before, after string) {
	kind := gjson.Get(data, "content_block.type").Str
	source := gjson.Get(data, "index").Int()
	w.hasCall = w.hasCall || e.Tool
	if i := slices.IndexFunc(w.blocks, func(b contentBlock) bool { return b.kind == kind }); i >= 0 && !w.hasCall {
		if w.blocks[i].source == unclaimed {
			w.blocks[i].source = source
			return "", ""
		}
		e.Opaque = cmp.Or(e.Opaque, severalParts)
	}
	if w.switched {
		before = w.stopUnclaimed()
		data = replace(data, "index", strconv.Itoa(len(w.blocks)))
	} else if source != int64(len(w.blocks)) {
		e.Opaque = cmp.Or(e.Opaque, unknownEvent)
	}
	w.blocks = append(w.blocks, contentBlock{kind: kind, open: true, source: source})
	return before, data
}

func (w *messagesWriter) inBlock(e *Event, data string) string {
	source := gjson.Get(data, "index").Int()
	i := slices.IndexFunc(w.blocks, func(b contentBlock) bool { return b.source == source })
	if i < 0 && source >= 0 && source < int64(len(w.blocks)) && w.blocks[source].source == unclaimed {
		i = int(source) // llama.cpp ends prefilled blocks that it never started
	}
	open := i >= 0 && w.blocks[i].open
	if open && e.Type == "content_block_stop" {
		w.blocks[i].open = false
	}
	switch {
	case !w.switched:
		return data
	case !open:
		return ""
	}
	return replace(data, "index", strconv.Itoa(i))
}

// stopUnclaimed ends the open blocks to which the current server added nothing.
func (w *messagesWriter) stopUnclaimed() string {
	var events strings.Builder
	for i, b := range w.blocks {
		if b.open && b.source == unclaimed {
			w.blocks[i].open = false
			events.WriteString(typedEvent("content_block_stop", object{"index": i}))
		}
	}
	return events.String()
}

// KeepAlive leaves it to the API's ping.
func (*messagesWriter) KeepAlive(Prefix, string) string { return "" }

// NeedsInputTokens allows for Ollama, whose message_start has only an estimate.
func (w *messagesWriter) NeedsInputTokens(finished bool) bool { return !finished }

func (w *messagesWriter) Close(p Prefix, finished bool) string {
	p.Calls = nil // no server continues them
	w.Switch(p)
	events := w.stopUnclaimed()
	if !finished {
		usage := object{"output_tokens": p.Tokens}
		if p.InputTokens > 0 {
			usage["input_tokens"] = p.InputTokens
		}
		events += typedEvent("message_delta", object{
			"delta": object{"stop_reason": "max_tokens", "stop_sequence": nil},
			"usage": usage,
		})
	}
	return events + typedEvent("message_stop", object{})
}
