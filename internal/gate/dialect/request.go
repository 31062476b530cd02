// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"bytes"
	"cmp"
	"math"
	"slices"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// Request is a client's request for a stream, and what it allows after output was delivered.
type Request struct {
	*Dialect
	Body []byte
	// Unsupported rules out replay and continuation.
	Unsupported *Obstacle
	// ReplayOnly rules out continuation.
	ReplayOnly *Obstacle
	// Deterministic is set if another server may generate the same response.
	Deterministic bool
	// JSON is set if the text is constrained to JSON.
	JSON bool
	// Tools is set if the model may call tools.
	Tools bool
	// Multiple is set if the stream interleaves several responses.
	Multiple bool
	// ProbeFields are the fields for prefill.Probe. It is empty if no probe is needed.
	ProbeFields string
	// StopLag is how many characters vLLM withholds because of the stop strings.
	StopLag int

	// limit is the lowest limit on generated tokens, or 0.
	limit int
	stops []string
	// constrained is set if the output follows a grammar. unknown names the unknown fields.
	constrained bool
	unknown     []string
	// inlineReasoning is set if llama.cpp leaves the reasoning in the text, with its tags.
	inlineReasoning bool
	logprobs        bool
	// system is set if the conversation starts with a system prompt.
	system bool
	final  finalMessage
	// oneChoice is set for the result of Choices.
	oneChoice bool
	// oneCall is set if the client allows no parallel tool calls.
	oneCall bool
	// wantsUsage is set if the client asked for a usage chunk.
	wantsUsage bool
	// input is the part of Body that has the input.
	input string
	// tools is the part that has the tools.
	tools string
	// content scans the input when it is first called.
	content func() content
	// values are the top-level fields. They are kept only during Parse.
	values map[string]gjson.Result
}

// Parse inspects a request. The caller must not change body afterward.
func (d *Dialect) Parse(body []byte) *Request { return d.parse(body, false) }

// Scanned reads the messages now, instead of at the first event, and returns r.
func (r *Request) Scanned() *Request {
	r.content()
	return r
}

func (d *Dialect) parse(body []byte, oneChoice bool) *Request {
	r := &Request{Dialect: d, Body: body, oneChoice: oneChoice}
	r.content = sync.OnceValue(r.scanContent)
	if !jsonscan.ValidBytes(body) {
		r.Unsupported = &Obstacle{CauseRequest, "the request is not JSON"}
		r.Multiple = true
		return r
	}
	root := jsonscan.View(body)
	if !root.IsObject() {
		r.Unsupported = &Obstacle{CauseRequest, "the request is not a JSON object"}
		return r
	}
	r.values = r.checkFields(root, d.fields)
	r.input = r.values[d.Input[0]].Raw
	r.tools = r.values["tools"].Raw
	sampling := r.values
	if d.Options != "" {
		sampling = r.values[d.Options].Map()
	}
	r.readSampling(sampling)
	r.wantsUsage = r.values["stream_options"].Get("include_usage").Bool() && !oneChoice
	r.logprobs = r.values["logprobs"].Bool()
	// A boolean field may switch the chat template, as enable_thinking does.
	switches := slices.DeleteFunc(slices.Clone(r.unknown), func(name string) bool { return !r.values[name].IsBool() })
	r.Tools = r.values["tools"].Get("0").Exists()
	r.ProbeFields = "{}"
	for _, name := range append(
		[]string{"model", "chat_template_kwargs", "reasoning_effort", "think", "keep_alive"},
		switches...,
	) {
		if value := r.values[name]; value.Exists() {
			r.ProbeFields = set(r.ProbeFields, name, value.Raw)
		}
	}
	choice := r.values["tool_choice"]
	r.oneCall = r.values["parallel_tool_calls"].Type == gjson.False || choice.Get("disable_parallel_tool_use").Bool()
	kind := cmp.Or(choice.Str, choice.Get("type").Str)
	r.constrainIf(choice.Type != gjson.Null && kind != "auto" && kind != "none", "tool_choice")
	for _, first := range jsonscan.Members(r.input) {
		role := gjson.Get(first, "role").Str
		r.system = role == "system" || role == "developer"
		break
	}
	r.system = r.system || r.values["system"].Raw != "" || r.values["instructions"].Str != ""
	d.inspect(r)
	r.values = nil
	return r
}

func (r *Request) readSampling(values map[string]gjson.Result) {
	temperature := values["temperature"]
	seed := values["seed"]
	// vLLM, llama.cpp and Ollama pick a random seed for -1, which llama.cpp stores as a uint32.
	r.Deterministic = seed.Type == gjson.Number && seed.Num != -1 && seed.Num != math.MaxUint32 ||
		temperature.Type == gjson.Number && temperature.Num == 0
	for _, name := range limits {
		// Servers disagree on which limit takes precedence, so each one applies.
		if n := int(values[name].Int()); n > 0 && name != "min_tokens" && (r.limit == 0 || n < r.limit) {
			r.limit = n
		}
	}
	for _, stop := range append(values["stop"].Array(), values["stop_sequences"].Array()...) {
		if stop.Str != "" && len(r.stops) < maxStops {
			r.stops = append(r.stops, strings.Clone(stop.Str))
		}
		if !values["include_stop_str_in_output"].Bool() || r.Dialect == Messages {
			r.StopLag = max(r.StopLag, utf8.RuneCountInString(stop.Str)-1)
		}
	}
}

func (r *Request) replayIf(condition bool, reason string) {
	if condition && r.ReplayOnly == nil {
		r.ReplayOnly = &Obstacle{CauseRequest, reason}
	}
}

// checkFormat reads the field that constrains the text.
func (r *Request) checkFormat(name string, format gjson.Result) {
	kind := format.Get("type").Str
	r.JSON = r.JSON || kind == "json_object" || kind == "json_schema"
	r.constrainIf(format.IsObject() && kind != "text" && !r.JSON, name)
}

var (
	unverifiedText = &Obstacle{
		CauseServer,
		"the server is not verified to continue text in this API (see hactl preset test)",
	}
	unverifiedReasoning = &Obstacle{
		CauseServer,
		"the server is not verified to continue a response with reasoning (see hactl preset test)",
	}
	unknownLength   = &Obstacle{CauseServer, "without max_tokens the remaining length is unknown"}
	restartsGrammar = &Obstacle{CauseServer, "the server would restart the grammar of response_format"}
)

// Support returns what a server with the probed support continues of this request.
func (r *Request) Support(probed prefill.Support) prefill.Support {
	if r.losesPrompt(probed) && !r.HasPrompt() && !r.takesTokens(probed) {
		probed.Text = false
		probed.Reasoning = false
		probed.TextAfterReasoning = false
	} else if r.continuesFinal(probed) { // the reasoning would have to precede that message
		probed.Reasoning = false
		probed.TextAfterReasoning = false
	}
	if r.usesTags(probed) {
		return r.detourSupport(probed)
	}
	if r.support == nil {
		return probed
	}
	return r.support(r, probed)
}

// losesPrompt reports whether the template drops part of a prompt like this one when a message
// follows it.
func (r *Request) losesPrompt(s prefill.Support) bool {
	return s.LosesPrompt ||
		s.LosesSystem && r.system ||
		s.LosesTools && r.Tools ||
		s.LosesReasoning && r.content().turnReasoning
}

// HasPrompt reports whether the input is a prompt, to which the output is appended without a
// template.
func (r *Request) HasPrompt() bool { return r.Input[len(r.Input)-1] == "prompt" }

// Obstacle returns why a server cannot continue output with reasoning, text or both, or nil.
func (r *Request) Obstacle(probed prefill.Support, reasoning, text bool) *Obstacle {
	switch s := r.Support(probed); {
	case r.Unsupported != nil || r.ReplayOnly != nil:
		return cmp.Or(r.Unsupported, r.ReplayOnly)
	case r.JSON && text && s.Server != prefill.LlamaCpp:
		return restartsGrammar
	case probed.OtherPrompt:
		return otherPrompt
	case !s.Text && r.Dialect == Completions:
		return unknownLength
	case !s.Text:
		return unverifiedText
	case text && !reasoning && s.NeedsReasoning && !r.HasPrompt() && !r.takesTokens(s):
		return changedPrompt
	case reasoning && text && !s.TextAfterReasoning, reasoning && !text && !s.Reasoning:
		return unverifiedReasoning
	}
	return nil
}

// convertedToChat is the support of an API that llama.cpp and Ollama convert to a chat request.
func convertedToChat(_ *Request, s prefill.Support) prefill.Support {
	if s.Server != prefill.LlamaCpp && s.Server != prefill.Ollama {
		return prefill.Support{}
	}
	return s
}

// withMessage returns a request with one more message.
func withMessage(request string, message object) string {
	return replace(request, "messages", push(gjson.Get(request, "messages").Raw, encode(message)))
}

// Exhausted reports whether that many tokens reach the request's limit.
func (r *Request) Exhausted(tokens int) bool { return r.limit > 0 && tokens >= r.limit }

// AtMost returns tokens, or the request's limit if that is lower.
func (r *Request) AtMost(tokens int) int { return min(tokens, cmp.Or(r.limit, tokens)) }

// MaxStopStart is the longest start of a stop string that SplitsStop finds. With maxStops, it
// bounds the work for each event.
const MaxStopStart, maxStops = 64, 64

// SplitsStop reports whether text ends with the start of a stop string. Servers search only their
// own output, so a continuation would run past it. vLLM and TGI send such text; the others hold it
// back.
func (r *Request) SplitsStop(text string) bool {
	for _, stop := range r.stops {
		for n := min(len(stop), len(text), MaxStopStart); n > 0; n-- {
			if text[len(text)-n:] == stop[:n] {
				return true
			}
		}
	}
	return false
}

// HasStops reports whether the request has stop strings.
func (r *Request) HasStops() bool { return len(r.stops) > 0 }

// StopSpans reports whether text has a stop string that starts before a place and ends after it.
func (r *Request) StopSpans(text []byte, at int) bool {
	return slices.ContainsFunc(r.stops, func(stop string) bool {
		return bytes.Contains(text[max(0, at-len(stop)+1):min(len(text), at+len(stop)-1)], []byte(stop))
	})
}

// KeepAlive returns an event that the API's clients ignore. Some do not count a comment as
// activity.
func (r *Request) KeepAlive() string {
	if r.keepAlive == nil {
		return Comment("keep-alive")
	}
	return r.keepAlive(r)
}

// Comment returns a line that clients of server-sent events ignore. It has no blank line, because
// OpenAI's Go SDK before 3.43 fails on an event without data.
func Comment(text string) string { return ": " + text + "\n" }
