// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"cmp"
	"fmt"
	"net/http"
	"strconv"
	"unicode/utf8"

	"github.com/tidwall/gjson"
)

// decodeChunk decodes what the chunks of Chat and Completions share, and returns the named field
// of the choice. It reads the data once, because it runs for every token.
func decodeChunk(data gjson.Result, field string, e *Event) (output gjson.Result) {
	var choices, usage, reason gjson.Result
	for key, value := range data.ForEach {
		switch key.Str {
		case "choices":
			choices = value
		case "usage":
			usage = value
			if usage.IsObject() { // in each chunk with continuous_usage_stats
				e.Tokens = int(usage.Get("completion_tokens").Int())
			}
		case "timings": // llama.cpp with timings_per_token
			e.Tokens = max(e.Tokens, int(value.Get("predicted_n").Int()))
		case "system_fingerprint":
			e.FromOllama = value.Str == "fp_ollama"
		case "prompt_progress":
			e.Ping = value.IsObject()
		case "error":
			if e.fail(value) {
				return output
			}
		}
	}
	count := 0
	index := int64(0)
	for _, choice := range choices.ForEach {
		count++
		for key, value := range choice.ForEach {
			switch key.Str {
			case field:
				output = value
			case "finish_reason":
				if !isAbort(reason.Str) {
					reason = value
				}
			case "index":
				index = value.Int()
			}
		}
	}
	switch reason.String() {
	case "": // null, or TGI's empty string
		e.Filler = count > 0
		e.Open = count > 0 &&
			(!usage.IsObject() ||
				usage.Get("completion_tokens").Int() == 0 ||
				output.Str != "" ||
				output.Get("content").Str != "")
	case "stop", "length", "tool_calls", "function_call", "content_filter", "repetition", "eos_token", "stop_sequence":
		e.Finish = true
		e.Truncated = reason.Str == "length"
	case "abort", "error":
		e.abort("finish_reason " + reason.Str)
	default:
		e.Opaque = &Obstacle{CauseOutput, fmt.Sprintf("unknown finish_reason %.40q", reason.String())}
	}
	switch {
	case count > 1 || index != 0:
		e.Opaque = &Obstacle{CauseOutput, "the response has multiple choices"}
	case !choices.IsArray() && !usage.IsObject(), count > 0 && !e.Finish && !output.Exists():
		e.Opaque = &Obstacle{CauseOutput, "the stream's events are not in the OpenAI format"}
	}
	return output
}

func openAIError(status int, text string) object {
	kind := "server_error"
	code := any("primary_unavailable")
	switch {
	case status == http.StatusTooManyRequests:
		kind, code = "rate_limit_error", "rate_limit_exceeded"
	case status == http.StatusUnauthorized:
		kind, code = "invalid_request_error", "invalid_api_key"
	case status < http.StatusInternalServerError:
		kind, code = "invalid_request_error", nil
	}
	return object{"message": text, "type": kind, "param": nil, "code": code}
}

func openAIErrorEvent(text string, _ []byte) []byte {
	return []byte(dataEvent(encode(object{"error": openAIError(http.StatusBadGateway, text)})))
}

// newOpenAIWriter takes the output field of a choice without output.
func newOpenAIWriter(r *Request, empty string) Writer {
	return &chunkWriter{
		usage: usagePaths{
			"usage.prompt_tokens",
			"usage.completion_tokens",
			"usage.prompt_tokens_details.cached_tokens",
		},
		end:       dataEvent("[DONE]"),
		owesUsage: r.wantsUsage,
		empty:     empty,
		atLimit: func(first string, _ Prefix) string {
			return dataEvent(replace(replace(first, "usage", "null"), "choices",
				`[{"index":0,`+empty+`,"finish_reason":"length"}]`))
		},
	}
}

// chunkWriter is the Writer of APIs whose events are self-contained chunks.
type chunkWriter struct {
	usage usagePaths
	// atLimit turns the first chunk into the event that reports the token limit. end follows it.
	atLimit func(first string, p Prefix) string
	end     string
	// limitHasInput is set if atLimit uses Prefix.InputTokens.
	limitHasInput bool
	// empty is the output field of an OpenAI choice without output. Other APIs have none.
	empty string
	// owesUsage is set until the client has the usage chunk that it asked for.
	owesUsage bool

	first    string
	latest   string
	switched bool
	// tokens measures the output that the current server got as input.
	tokens int
	// characters is the length of that output.
	characters int
}

func (w *chunkWriter) Write(e *Event, data string) (before, after string) {
	w.first = cmp.Or(w.first, data)
	w.latest = data
	if w.owesUsage && !e.Open && gjson.Get(data, w.usage.input).Int() > 0 {
		w.owesUsage = false
	}
	if !w.switched {
		return "", data
	}
	for _, name := range []string{"id", "created"} {
		data = replace(data, name, gjson.Get(w.first, name).Raw)
	}
	if n := gjson.Get(data, "timings.predicted_n"); n.Exists() { // llama.cpp counts its output here too
		data = set(data, "timings.predicted_n", strconv.Itoa(int(n.Int())+w.tokens))
		uncached := int(gjson.Get(data, "timings.prompt_n").Int())
		data = shift(shift(data, "timings.prompt_n", -w.tokens), "timings.cache_n", min(0, uncached-w.tokens))
	}
	const offsets = "choices.0.logprobs.text_offset"
	for i, offset := range gjson.Get(data, offsets).Array() {
		if w.tokens > 0 && offset.Int() >= 0 { // SGLang has -1
			data = shift(data, offsets+"."+strconv.Itoa(i), w.characters)
		}
	}
	return "", w.usage.correct(data, w.tokens)
}

func (w *chunkWriter) Switch(p Prefix) {
	w.switched = true
	w.tokens = p.Tokens
	w.characters = utf8.RuneCountInString(p.Text)
}

func (w *chunkWriter) KeepAlive(_ Prefix, opening string) string {
	if w.empty == "" || !gjson.Get(cmp.Or(w.first, opening), "choices").IsArray() {
		return ""
	}
	if w.first == "" {
		// The client now has an ID, which a retry must keep.
		w.first = opening
		w.switched = true
	}
	// SDKs report a choice's text or tool call as finished when its next chunk has another kind of
	// delta.
	choice := gjson.Get(w.latest, "choices.0")
	member := w.empty
	switch call := w.latestCall(); {
	case choice.Get("delta.refusal").Str != "":
		return ""
	case call.Exists():
		member = callDelta(call.Int(), object{"function": object{arguments: ""}})
	case choice.Get("delta.content").Type == gjson.String:
		member = `"delta":{"content":""}`
	}
	return dataEvent(replace(chunkLike(w.first, member), "choices.0.index", choice.Get("index").Raw))
}

// latestCall returns the index of the tool call with which the client's latest chunk ends, if any.
func (w *chunkWriter) latestCall() gjson.Result {
	return gjson.Get(w.latest, "choices.0.delta.tool_calls.@reverse.0.index")
}

// chunkLike returns an OpenAI chunk of the same response as another, with one member in its choice.
func chunkLike(other, member string) string {
	chunk := "{}"
	for _, name := range []string{"id", "object", "created", "model"} {
		if value := gjson.Get(other, name); value.Exists() {
			chunk = set(chunk, name, value.Raw)
		}
	}
	return set(chunk, "choices", `[{"index":0,`+member+`,"finish_reason":null}]`)
}

func (w *chunkWriter) NeedsInputTokens(finished bool) bool {
	return w.owesUsage || w.limitHasInput && !finished
}

func (w *chunkWriter) Close(p Prefix, finished bool) (events string) {
	if !finished {
		events = w.atLimit(w.first, p)
	}
	if w.owesUsage {
		usage := object{
			"prompt_tokens":     p.InputTokens,
			"completion_tokens": p.Tokens,
			"total_tokens":      p.InputTokens + p.Tokens,
		}
		events += dataEvent(set(replace(w.first, "choices", "[]"), "usage", encode(usage)))
	}
	return events + w.end
}
