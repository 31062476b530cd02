// SPDX-License-Identifier: Apache-2.0

package gguf

import (
	"fmt"
	"slices"
	"strings"
)

// scriptedTemplate is ChatML with reasoning and JSON tool calls. llama.cpp derives its parsers from
// it.
const scriptedTemplate = `{% if tools %}<|im_start|>system
Tools: {{ tools | tojson }}<|im_end|>
{% endif %}{% for message in messages %}<|im_start|>{{ message.role }}
{% if message.reasoning_content %}<think>{{ message.reasoning_content }}</think>{% endif %}{{ message.content or "" }}
{%- for call in message.tool_calls or [] %}<tool_call>
{"name": "{{ call.function.name }}", "arguments": {{ call.function.arguments | tojson }}}
</tool_call>{% endfor %}<|im_end|>
{% endfor %}{% if add_generation_prompt %}<|im_start|>assistant
{% endif %}`

// ScriptedOllamaTemplate is the chat template of Scripted for Ollama, which does not use the one in
// the file. It leaves a final assistant message open.
const ScriptedOllamaTemplate = `{{ if .Tools }}<|im_start|>system
Tools: {{ .Tools }}<|im_end|>
{{ end }}{{ $role := "" }}{{ range .Messages }}{{ if $role }}<|im_end|>
{{ end }}{{ $role = .Role }}<|im_start|>{{ .Role }}
{{ if .Thinking }}<think>{{ .Thinking }}</think>{{ end }}{{ .Content }}{{ if .ToolCalls }}<tool_call>
{{ range .ToolCalls }}{"name": "{{ .Function.Name }}", "arguments": {{ .Function.Arguments }}}
{{ end }}</tool_call>{{ end }}{{ end }}{{ if ne $role "assistant" }}<|im_end|>
<|im_start|>assistant
{{ end }}`

// Scripted returns a model whose weights follow a script, so that a real server reasons, calls a
// tool or writes JSON. Each passage has 12 numbered words, and the sampler picks the case of each
// (" text1 TEXT2 text3 ..."). So responses differ, but a lost or repeated word always shows.
//
// A keyword in the prompt selects the response. Of several, the last in this list wins:
//
//	(none)    text
//	#reason   <think>thought</think>, then text
//	#json     {"words": "json"}
//	#call     a call of the tool record with {"words": "arg"}
//	#explain  intro, then the same call
//	#result   text; a tool returns it to end an agent's loop
func Scripted() []byte {
	s, end := newScript()
	text := s.passage("text", end)
	call := s.literal("<tool_call>", s.literal("\n"+`{"name": "record", "arguments": {"words": "`,
		s.passage("arg", s.literal("\"}}\n", s.literal("</tool_call>", end)))))
	s.edges = append(s.edges, edge{promptState, text, defaultLogit})
	s.keyword("#reason", s.literal("<think>", s.passage("thought", s.literal("</think>", text))))
	s.keyword("#json", s.literal(`{"words": "`, s.passage("json", s.literal(`"}`, end))))
	s.keyword("#call", call)
	s.keyword("#explain", s.passage("intro", call))
	s.keyword("#result", text)
	return s.encode(scriptedTemplate)
}

// newScript returns a script with only the control and byte tokens, and the state that ends a
// response.
func newScript() (s *script, end int) {
	s = &script{states: promptState + 1}
	s.addTokens(promptState, kindUnknown, "<unk>")
	s.addTokens(promptState, kindControl, "<s>")
	end = s.addState(kindControl, "<|im_end|>")
	s.addTokens(promptState, kindControl, "<|im_start|>")
	for b := range 256 {
		s.addTokens(promptState, kindByte, fmt.Sprintf("<0x%02X>", b))
	}
	return s, end
}

func (s *script) encode(template string) []byte {
	// llama.cpp trims the space before a first word, so a continuation may get it back without.
	s.outputs = len(s.tokens)
	for token, word := range s.tokens {
		if strings.HasSuffix(word, "1") && !strings.HasSuffix(word, "11") {
			s.addTokens(s.stateOf[token], kindLiteral, strings.TrimSpace(word))
		}
	}

	d := dimensions{embedding: scriptWidth, heads: scriptWidth / scriptHead, forward: scriptWidth, blocks: 1}
	return encode(append(llamaHeader("scripted", d, s.tokens, s.kinds),
		field{"llama.rope.freq_base", float32(1e10)}, // so that position does not affect a head's last dimension
		field{"tokenizer.ggml.add_space_prefix", false},
		field{"tokenizer.chat_template", template},
	), s.tensors())
}

const (
	scriptWidth, scriptHead = 128, 64
	passageWords            = 12
	// promptState is the state after any token that is not in the script.
	promptState = bias + 1
	// Continuing the script beats a keyword, which beats the default, by more than any sampler
	// bridges.
	defaultLogit, keywordLogit, nextLogit = 30, 60, 100
)

// script is a state machine. A token's embedding has a 1 in the dimension of its state, and the
// output matrix gives a high logit to the tokens of the next state.
type script struct {
	tokens   []string
	kinds    []int32
	stateOf  []int // by token
	outputs  int   // the tokens from this one on are never generated
	states   int
	edges    []edge
	keywords []int // their states, in ascending priority
}

type edge struct {
	from, to int
	logit    float32
}

func (s *script) addTokens(state int, kind int32, spellings ...string) {
	for _, spelling := range spellings {
		s.tokens, s.kinds, s.stateOf = append(s.tokens, spelling), append(s.kinds, kind), append(s.stateOf, state)
	}
}

func (s *script) addState(kind int32, spellings ...string) int {
	s.addTokens(s.states, kind, spellings...)
	s.states++
	return s.states - 1
}

// literal returns a new state that writes text and continues with next.
func (s *script) literal(text string, next int) int {
	state := s.addState(kindLiteral, text)
	s.edges = append(s.edges, edge{state, next, nextLogit})
	return state
}

// passage returns the first state of numbered words that continue with next.
func (s *script) passage(word string, next int) int {
	for n := passageWords; n > 0; n-- {
		next = s.literal(fmt.Sprint(" ", word, n), next)
		s.addTokens(next, kindLiteral, fmt.Sprint(" ", strings.ToUpper(word), n))
	}
	return next
}

func (s *script) keyword(word string, first int) int {
	state := s.addState(kindLiteral, word)
	s.keywords = append(s.keywords, state)
	s.edges = append(s.edges, edge{state, first, keywordLogit})
	return state
}

func (s *script) tensors() []tensor {
	var all []tensor
	matrix := func(name string, rows int) [][]float32 {
		t := tensor{name + ".weight", []uint64{scriptWidth, uint64(rows)}, make([]float32, scriptWidth*rows)}
		all = append(all, t)
		return slices.Collect(slices.Chunk(t.weights, scriptWidth))
	}
	in, out := matrix("token_embd", len(s.tokens)), matrix("output", len(s.tokens))
	for token, state := range s.stateOf {
		in[token][bias], in[token][state] = 1, 1
		for _, e := range s.edges {
			if e.to == state && token < s.outputs {
				out[token][e.from] = e.logit
			}
		}
	}

	// The first head attends to the keyword of highest priority, and adds its state to every later
	// token.
	query, key := matrix("blk.0.attn_q", scriptWidth), matrix("blk.0.attn_k", scriptWidth)
	value, result := matrix("blk.0.attn_v", scriptWidth), matrix("blk.0.attn_output", scriptWidth)
	query[scriptHead-1][bias] = 8 // cancels the division by the square root of the head size
	for i, state := range s.keywords {
		key[scriptHead-1][state] = float32(20 + 10*i)
		value[i][state], result[state][i] = 1, 1
	}
	for _, name := range []string{"gate", "up", "down"} {
		matrix("blk.0.ffn_"+name, scriptWidth)
	}
	// An embedding's root mean square is 1/8, so these norms leave it unchanged.
	for _, name := range []string{"blk.0.attn_norm", "blk.0.ffn_norm", "output_norm"} {
		all = append(all, tensor{
			name + ".weight",
			[]uint64{scriptWidth},
			slices.Repeat([]float32{1.0 / 8}, scriptWidth),
		})
	}
	return all
}
