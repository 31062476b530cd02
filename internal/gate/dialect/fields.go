// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// fieldRule says how a stream can be resumed when its request sets a field.
type fieldRule int

const (
	// unlisted fields are continuable, unless their name suggests otherwise: see ruleFor.
	unlisted fieldRule = iota
	// unsupported fields prevent resumption.
	unsupported
	// constraining fields set a grammar, which starts at the first generated token. They allow only
	// a replay.
	constraining
	// replayable fields allow only a replay: the same request again, checked against what the
	// client has.
	replayable
	// continuable fields also allow a continuation: the output so far is appended to the prompt.
	continuable
)

type fieldRules map[string]fieldRule

// with returns a copy with a rule for more names, which are separated by white space.
func (f fieldRules) with(rule fieldRule, names string) fieldRules {
	f = maps.Clone(f)
	for name := range strings.FieldsSeq(names) {
		f[name] = rule
	}
	return f
}

// limits are the fields that count generated tokens. A continuation subtracts the tokens already
// sent.
var limits = []string{
	"max_tokens", "max_completion_tokens", "max_output_tokens", "n_predict", "num_predict", "min_tokens",
}

// commonFields follows the source of vLLM, SGLang, llama.cpp, Ollama and TGI, and the OpenAI and
// Anthropic SDKs.
var commonFields = fieldRules{}.with(continuable, strings.Join(limits, " ")).
	// The input. Each dialect checks the values that matter.
	with(continuable, `model messages prompt tools tool_choice tool_prompt parallel_tool_calls response_format
		documents chat_template_kwargs add_special_tokens lora lora_path reasoning reasoning_effort verbosity
		mm_processor_kwargs media_io_kwargs max_dynamic_patch min_dynamic_patch thinking prediction modalities`).
	// Sampling and stopping that do not depend on where the prompt ends. See also SplitsStop.
	with(continuable, `temperature seed top_p top_k min_p typical_p top_n_sigma min_keep dynatemp_range
		dynatemp_exponent xtc_probability xtc_threshold samplers logit_bias allowed_token_ids stop stop_token_ids
		ignore_eos include_stop_str_in_output no_stop_trim skip_special_tokens spaces_between_special_tokens`).
	// Penalties start afresh in a continuation.
	with(continuable, `frequency_penalty presence_penalty repetition_penalty repeat_penalty repeat_last_n
		dry_multiplier dry_base dry_allowed_length dry_penalty_last_n dry_sequence_breakers mirostat mirostat_tau
		mirostat_eta`).
	// llama.cpp and vLLM count the reasoning in a continuation's prompt against these.
	with(continuable, "thinking_token_budget thinking_budget_tokens reasoning_budget_tokens").
	// Each event has those of its own tokens.
	with(continuable, "logprobs top_logprobs n_probs post_sampling_probs").
	// No effect on the text.
	with(continuable, `stream stream_options user metadata store service_tier safety_identifier prompt_cache_key
		prompt_cache_retention priority request_id rid cache_salt extra_key cache_prompt n_cache_reuse id_slot
		timings_per_token return_progress sse_ping_interval backend_sampling prompt_cache_options session_id stream_interval`).
	with(constraining, `guided_json guided_regex guided_choice guided_grammar structured_outputs structural_tag
		regex ebnf grammar json_schema`).
	// These enforce a rule over the generated tokens, which a continuation would reset.
	with(replayable, `bad_words stop_regex repetition_detection n_indent`).
	// These repeat, truncate or rearrange the prompt, or hide generated tokens from the gate.
	with(replayable, `echo suffix truncate_prompt_tokens truncation_side n_keep n_discard input_ids chat_template
		add_generation_prompt continue_final_message include_reasoning separate_reasoning stream_reasoning
		reasoning_format`).
	// These refer to state on one server, or make it act.
	with(unsupported, `mcp_servers container thread previous_input_messages enable_response_messages mm_payload
		use_beam_search length_penalty function_call audio`)

// riskyWords occur in the names of fields that may constrain or limit the output, add to each
// token's output, change where the prompt ends, or run custom code.
var riskyWords = strings.Fields(
	`grammar schema regex guided constrain structur format json choice logit processor custom xargs
	max_ min_ limit budget stop prefix prefill suffix truncat embeds transfer_params session_params probs return_`,
)

// ruleFor returns the rule for a field that is set. known is false if the field is only assumed to
// be harmless.
func (f fieldRules) ruleFor(name string, value gjson.Result) (rule fieldRule, known bool) {
	lower := strings.ToLower(name)
	risky := func(word string) bool { return strings.Contains(lower, word) }
	rule = f[name]
	switch {
	case rule != unlisted && rule != unsupported:
		return rule, true
	case f[lower] != unlisted && lower != name: // Ollama ignores the case of names
		return unsupported, true
	case slices.Contains([]string{"false", `""`, "[]", "{}"}, value.Raw): // it is turned off
		return continuable, rule != unlisted
	case rule == unsupported, slices.ContainsFunc(riskyWords, risky):
		return unsupported, true
	}
	return continuable, false
}

// defaults are values, as JSON, that mean the same as omitting the field. Many clients send them.
var defaults = map[string]string{
	"n": "1", "best_of": "1", "n_cmpl": "1", "use_beam_search": "false", "length_penalty": "1",
	"logprobs": "false", "top_logprobs": "0", "n_probs": "0", "return_token_ids": "false",
	"echo": "false", "suffix": `""`, "grammar": `""`, "format": `""`, "reasoning_format": `"auto"`,
	"add_generation_prompt": "true", "continue_final_message": "false",
	"include_reasoning": "true", "separate_reasoning": "true", "stream_reasoning": "true",
	"background": "false", "truncation": `"disabled"`,
}

// checkFields applies the rules to a request's fields, and returns the fields.
func (r *Request) checkFields(root gjson.Result, rules fieldRules) map[string]gjson.Result {
	values := map[string]gjson.Result{}
	refuse := func(format string, args ...any) {
		if r.Unsupported == nil {
			r.Unsupported = &Obstacle{CauseRequest, fmt.Sprintf(format, args...)}
		}
	}
	for name, raw := range jsonscan.Members(root.Raw) {
		value := gjson.Parse(raw)
		if values[name].Exists() {
			refuse("the request has the field %.40q twice", name)
		}
		values[name] = value
		rule, known := rules.ruleFor(name, value)
		switch standard, ok := defaults[name]; {
		case value.Type == gjson.Null, ok && value.Type != gjson.JSON && value.Value() == gjson.Parse(standard).Value():
		case name == "reasoning_format" && strings.HasPrefix(value.Str, "deepseek"): // these stream like "auto"
		case name == "reasoning_format" && value.Str == "none" && r.Dialect == Chat:
			r.inlineReasoning = true
		case (name == "add_generation_prompt" || name == "continue_final_message") && r.Dialect == Chat:
			// See checkConversation.
		case name == "n" && r.oneChoice:
		case name == "n" || name == "best_of" || name == "n_cmpl":
			r.Multiple = true
			refuse("%s is %.20s: only a single response can be continued", name, value.Raw)
		case rule == unsupported:
			refuse("the request field %.40q may constrain or extend the output", name)
		case rule == constraining:
			r.constrainIf(true, name)
		case rule == replayable:
			r.replayIf(true, name+" would act differently on a continuation")
		case !known:
			r.noteUnknown(name, value)
		case slices.Contains(limits, name):
			r.replayIf(value.Type != gjson.Number, name+" is not a number")
		}
	}
	return values
}

// maxUnknown bounds the unknown fields in a probe, and maxUnknownBytes the value of each.
const maxUnknown, maxUnknownBytes = 16, 4 << 10

// noteUnknown records a field that a continuation gets unchanged.
func (r *Request) noteUnknown(name string, value gjson.Result) {
	plain := strings.Trim(strings.ToLower(name), "abcdefghijklmnopqrstuvwxyz0123456789_-") == "" && name != ""
	if plain && len(value.Raw) <= maxUnknownBytes && len(r.unknown) < maxUnknown {
		r.unknown = append(r.unknown, strings.Clone(name))
	}
}

// AllProbeFields adds the unknown fields to ProbeFields, so that a probe shows whether one of them
// makes the server start a new message. Their values often differ in each request, so this is for
// failures only.
func (r *Request) AllProbeFields() string {
	fields := r.ProbeFields
	for _, name := range r.unknown {
		fields = set(fields, name, gjson.GetBytes(r.Body, name).Raw)
	}
	return fields
}

// ProbeVariant returns the part of a probe's fields that usually decides its result: the model, and
// the switches of the chat template. It leaves out data, such as a date or a user's name.
func ProbeVariant(fields string) string {
	var parts []string
	root := gjson.Parse(fields)
	for _, level := range []gjson.Result{root, root.Get("chat_template_kwargs")} {
		for name, value := range level.ForEach {
			selectsReasoning := value.Type == gjson.String &&
				(strings.HasPrefix(name.Str, "think") || strings.HasPrefix(name.Str, "reasoning"))
			if name.Str == "model" || value.IsBool() || selectsReasoning {
				parts = append(parts, name.Raw+value.Raw)
			}
		}
	}
	slices.Sort(parts)
	return strings.Join(parts, ",")
}

// constrainIf records a field that sets a grammar.
func (r *Request) constrainIf(condition bool, name string) {
	r.constrained = r.constrained || condition
	r.replayIf(condition, name+" constrains the response to a grammar")
}

// NeverBuffersText reports whether the request itself rules out continuing its free-form text.
// Buffering would then turn streaming off on every server, so the text is delivered unprotected.
func (r *Request) NeverBuffersText() bool {
	return (r.Unsupported != nil || r.ReplayOnly != nil) && r.PlainText()
}

// PlainText reports whether the response's text is free-form: neither JSON nor bound to a grammar.
func (r *Request) PlainText() bool { return !r.constrained && !r.JSON }
