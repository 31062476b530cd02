// SPDX-License-Identifier: Apache-2.0

package resume

import (
	"fmt"
	"slices"
	"strings"

	"github.com/tidwall/gjson"
)

// support says how a stream can be resumed when its request sets a field.
type support int

const (
	// unsupported fields prevent resumption. Every field that is not listed is unsupported.
	unsupported support = iota
	// replayable fields allow only a replay: the same request again, checked against what the
	// client has.
	replayable
	// continuable fields also allow a continuation: the text so far is appended to the prompt.
	continuable
)

// limits are the fields that count generated tokens. A continuation subtracts the tokens already
// sent.
var limits = []string{"max_tokens", "max_completion_tokens", "n_predict", "min_tokens"}

// fields is the allow list, checked against the source of vLLM, SGLang, llama.cpp, Ollama and TGI.
// It omits fields that add per-token output (logprobs, token IDs), select several answers, or refer
// to state on one server (sessions, KV transfer).
var fields = func() map[string]support {
	all := map[string]support{}
	add := func(s support, names ...string) {
		for name := range strings.FieldsSeq(strings.Join(names, " ")) {
			all[name] = s
		}
	}
	add(continuable, limits...)
	// The input. bound checks the values that matter.
	add(continuable, `model messages prompt tools tool_choice tool_prompt parallel_tool_calls response_format
		documents chat_template_kwargs add_special_tokens lora lora_path reasoning reasoning_effort
		mm_processor_kwargs media_io_kwargs`)
	// Sampling and stopping that do not depend on where the prompt ends. Next checks stop.
	add(continuable, `temperature seed top_p top_k min_p typical_p top_n_sigma min_keep dynatemp_range
		dynatemp_exponent xtc_probability xtc_threshold samplers logit_bias allowed_token_ids stop stop_token_ids
		ignore_eos include_stop_str_in_output no_stop_trim skip_special_tokens spaces_between_special_tokens`)
	// No effect on the text.
	add(continuable, `stream stream_options user metadata store service_tier safety_identifier prompt_cache_key
		priority request_id rid cache_salt extra_key cache_prompt n_cache_reuse id_slot timings_per_token
		return_progress sse_ping_interval`)
	// Grammars start at the first generated token.
	add(replayable, `guided_json guided_regex guided_choice guided_grammar structured_outputs structural_tag
		regex ebnf grammar json_schema`)
	// These keep state over the generated tokens, which a continuation would reset.
	add(replayable, `frequency_penalty presence_penalty repetition_penalty repeat_penalty repeat_last_n
		dry_multiplier dry_base dry_allowed_length dry_penalty_last_n dry_sequence_breakers mirostat mirostat_tau
		mirostat_eta bad_words stop_regex repetition_detection n_indent thinking_token_budget
		thinking_budget_tokens reasoning_budget_tokens`)
	// These repeat, truncate or rearrange the prompt, or hide generated tokens from the gate.
	add(replayable, `echo suffix truncate_prompt_tokens truncation_side n_keep n_discard input_ids chat_template
		add_generation_prompt continue_final_message include_reasoning separate_reasoning stream_reasoning
		reasoning_format`)
	return all
}()

// defaults are values, as JSON, that mean the same as omitting the field. Many clients send them.
var defaults = map[string]string{
	"n": "1", "best_of": "1", "n_cmpl": "1", "use_beam_search": "false", "length_penalty": "1",
	"logprobs": "false", "top_logprobs": "0", "n_probs": "0", "return_token_ids": "false",
	"frequency_penalty": "0", "presence_penalty": "0", "repetition_penalty": "1", "repeat_penalty": "1",
	"dry_multiplier": "0", "mirostat": "0", "echo": "false", "suffix": `""`,
	"add_generation_prompt": "true", "continue_final_message": "false",
	"include_reasoning": "true", "separate_reasoning": "true", "stream_reasoning": "true",
}

// checkFields returns an error if a field prevents resumption, and otherwise the reason, if any,
// why the request can only be replayed.
func checkFields(q gjson.Result) (replayOnly string, err error) {
	seen := map[string]bool{}
	for key, value := range q.ForEach {
		name := key.Str
		if seen[name] {
			return "", fmt.Errorf("the request has the field %.40q twice", name)
		}
		seen[name] = true
		switch standard, ok := defaults[name]; {
		case value.Type == gjson.Null, ok && value.Value() == gjson.Parse(standard).Value():
		case name == "n" || name == "best_of":
			return "", fmt.Errorf("%s is %.20s: only a single response can be continued", name, value.Raw)
		case fields[name] == unsupported:
			return "", fmt.Errorf("resumption does not support the request field %.40q", name)
		case fields[name] == replayable:
			replayOnly = name + " would act differently on a continuation"
		case slices.Contains(limits, name) && value.Type != gjson.Number:
			replayOnly = name + " is not a number"
		}
	}
	return replayOnly, nil
}
