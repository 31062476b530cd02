// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
)

// A response that has ended in a tool call is continued in two steps, each with the calls so far as
// text in the template's syntax:
//
//  1. The server finishes the arguments of the last call. llama.cpp parses them as usual. The parsers
//     of vLLM and SGLang cannot start inside a call, so they generate raw text.
//  2. The server gets that call whole, and ends the response or makes further calls.
//
// See contributing/adr/0036-tool-calls-are-continued.md.

var (
	unverifiedCalls = &Obstacle{
		CauseServer,
		"the server is not verified to continue a tool call (see hactl preset test)",
	}
	callsWithFields = &Obstacle{
		CauseTool,
		"a tool call is not continued with stop strings, logprobs, a format, several choices or a final assistant message",
	}
	callsWithContent = &Obstacle{CauseTool, "this server does not continue a tool call with images or custom tools"}
)

// CallObstacle returns why a server cannot continue a tool call of this request, or nil. reasoning
// is set if the response has some.
func (r *Request) CallObstacle(s prefill.Support, reasoning bool) *Obstacle {
	switch {
	case !s.Calls.Known() || r.toChat == nil:
		return unverifiedCalls
	case r.HasStops() || r.logprobs || r.JSON || r.oneChoice || r.final.exists:
		return callsWithFields
	case r.usesTags(s) && (r.content().media || r.content().specialTools):
		return callsWithContent
	}
	const hasText = true // the server gets the calls as text
	return r.Obstacle(s, reasoning, hasText)
}

// ToolObstacle returns why no call of a tool can be continued, or nil.
func (r *Request) ToolObstacle(name string) *Obstacle {
	switch tool := r.tool(name); {
	case !tool.Exists():
		return &Obstacle{CauseTool, fmt.Sprintf("the request has no function %.40q", name)}
	case tool.Get("strict").Bool():
		return &Obstacle{CauseTool, fmt.Sprintf("the function %.40q is strict, which needs a grammar", name)}
	}
	return nil
}

// tool returns the definition of a function, if the request has it.
func (r *Request) tool(name string) gjson.Result {
	for _, tool := range gjson.Parse(r.tools).ForEach {
		if function := tool.Get("function"); function.IsObject() {
			tool = function
		}
		if tool.Get("name").Str == name {
			return tool
		}
	}
	return gjson.Result{}
}

// schema returns the JSON schema of a function's arguments.
func (r *Request) schema(name string) gjson.Result {
	tool := r.tool(name)
	return gjson.Parse(cmp.Or(tool.Get("parameters").Raw, tool.Get("input_schema").Raw))
}

// CallConversion is Conversion for a request that must be converted to chat only to continue a tool
// call.
func (r *Request) CallConversion(s prefill.Support) string {
	if s.Server != prefill.VLLM || r.Dialect != Responses || r.CallObstacle(s, false) != nil {
		return ""
	}
	return r.suffix + " " + r.content().kinds
}

// continueCalls is the part of Continuation that builds the request, for output with tool calls.
func (r *Request) continueCalls(p Prefix, s prefill.Support, post prefill.Post) (c Continuation, err error) {
	last := p.Calls[len(p.Calls)-1]
	var state Arguments
	state.Add(last.Arguments)
	if !state.Whole() && !state.Place().Continues(s) {
		return c, unverifiedCalls // this server has another template than the last one
	}

	// Append the calls to the text.
	p.Text = strings.TrimRight(p.Text, prefill.Space)
	if p.Text != "" {
		p.Text += s.Calls.AfterText
	}
	for _, call := range p.Calls[:len(p.Calls)-1] {
		p.Text += s.Calls.Write(call) + s.Calls.AfterCall
	}
	p.Text += writeStart(s.Calls, last, &state)
	p.Answering = true

	switch {
	case !r.usesTags(s):
		c, err = r.extendConversation(p, s, post)
	case state.Whole():
		c, err = r.extendWithTags(p, s, post)
	default:
		c, err = r.withoutParsers(p, s, post)
	}

	// The same request would give the same unusable output again.
	if p.Unusable && r.Deterministic && len(c.Body) > 0 {
		c.Body = []byte(set(without(string(c.Body), []string{"seed"}), "temperature", "0.7"))
	}
	return c, err
}

// withoutParsers asks vLLM or SGLang for the raw text that follows the output.
func (r *Request) withoutParsers(p Prefix, s prefill.Support, post prefill.Post) (c Continuation, err error) {
	raw := p.Text
	if !p.inline {
		raw = rawOutput(p, s, false)
	}
	if s.Server == prefill.VLLM {
		c, err = r.fromTokens(raw, "", s, post)
	} else {
		c, err = r.fromInputIDs(raw, s, post)
	}
	c.raw = true
	if len(c.Body) > 0 {
		c.Body = []byte(set(string(c.Body), "skip_special_tokens", "false"))
	}
	return c, err
}

// fromInputIDs is fromTokens for SGLang. It uses chat, because SGLang's completions need a limit that
// fits the context, whose length /tokenize does not tell.
func (r *Request) fromInputIDs(raw string, s prefill.Support, post prefill.Post) (Continuation, error) {
	chat, prompt, err := r.sameAsChat(s, post)
	if err != nil {
		return Continuation{}, err
	}
	tokens, count, err := appendTokens(prompt, raw, chat, post)
	body := without(chat, []string{"tools", "tool_choice", "parallel_tool_calls"})
	body = set(set(body, "input_ids", tokens), "separate_reasoning", "false")
	return Continuation{Body: []byte(body), Via: Chat, Tokens: count}, err
}

// writeStart returns a call as the model has written it so far. state has read its arguments.
func writeStart(syntax prefill.CallSyntax, call prefill.Call, state *Arguments) string {
	// unclosed writes the call with other arguments, up to the end of their last value.
	unclosed := func(arguments string) string {
		whole := syntax.Write(prefill.Call{Name: call.Name, Arguments: arguments})
		return strings.TrimSuffix(whole, syntax.Close)
	}
	switch {
	case state.Whole():
		return syntax.Write(call)
	case !syntax.Tagged():
		return strings.TrimRight(unclosed(call.Arguments), prefill.Space)
	case !state.hasKey:
		return syntax.Open + call.Name + syntax.NameEnd()
	case state.Place() == afterString:
		return unclosed(call.Arguments+"}") + syntax.ValueEnd()
	}

	// The last value is open. An object or an array is written like a string with its JSON.
	value := call.Arguments[state.valueStart:]
	if strings.HasPrefix(value, `"`) {
		return unclosed(call.Arguments + `"}`)
	}
	return unclosed(call.Arguments[:state.valueStart] + encode(value) + "}")
}
