// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
)

// A response that has ended in a tool call is continued from the calls so far, as text in the template's
// syntax. Most parsers cannot start inside a call, so the server generates raw text, which a callReader
// reads. With a plain syntax, llama.cpp parses its output as usual, in two steps:
//
//  1. It finishes the arguments of the last call.
//  2. It gets that call whole, and ends the response or makes further calls.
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

// CallOutput describes a response with tool calls.
type CallOutput struct {
	// Reasoning is set if the calls follow reasoning.
	Reasoning bool
	// Text is set if they follow text.
	Text bool
	// OpaqueID is set if the ID of a call lacks its function's name.
	OpaqueID bool
}

// CallObstacle returns why a server cannot continue a tool call of this request, or nil.
func (r *Request) CallObstacle(s prefill.Support, output CallOutput) *Obstacle {
	switch {
	case !s.Calls.Known() || r.toChat == nil || (s.Calls.NamedByID && output.OpaqueID):
		return unverifiedCalls
	case r.HasStops() || r.logprobs || r.JSON || r.oneChoice || r.final.exists:
		return callsWithFields
	case !s.Calls.Raw:
		const hasText = true // the server gets the calls as text
		return r.Obstacle(s, output.Reasoning, hasText)
	case r.content().media || r.content().specialTools:
		return callsWithContent
	case !s.Calls.HasLead(output.Reasoning, output.Text):
		return unverifiedCalls
	}
	return cmp.Or(r.Unsupported, r.ReplayOnly)
}

// ToolObstacle returns why no call of a tool can be continued, or nil.
func (r *Request) ToolObstacle(name string) *Obstacle {
	if !r.tool(name).Exists() {
		return &Obstacle{CauseTool, fmt.Sprintf("the request has no function %.40q", name)}
	}
	if !r.isStrict(name) {
		return nil
	}
	if _, err := r.resolveSchema(name); err != nil {
		detail := fmt.Sprintf("the schema of the strict function %.40q cannot be checked: %.100s", name, err)
		return &Obstacle{CauseTool, detail}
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
	if !s.Calls.Raw || r.Dialect == Chat || r.CallObstacle(s, CallOutput{}) != nil {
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

	calls := writeCalls(s.Calls, p.Calls, &state)
	switch {
	case !s.Calls.Raw:
		p.Text = s.Calls.AfterText(p.Text) + calls
		p.Answering = true
		c, err = r.extendConversation(p, s, post)
	case p.inline:
		c, err = r.withoutParsers(s.Calls.AfterText(p.Text)+calls, s, post)
	default:
		c, err = r.withoutParsers(s.Calls.Lead(p.Reasoning, p.Text)+calls, s, post)
	}

	// The same request would give the same unusable output again.
	if p.Unusable && r.Deterministic && len(c.Body) > 0 {
		c.Body = []byte(set(without(string(c.Body), []string{"seed"}), "temperature", "0.7"))
	}
	return c, err
}

// withoutParsers asks for the raw text that follows the output.
func (r *Request) withoutParsers(raw string, s prefill.Support, post prefill.Post) (c Continuation, err error) {
	var fields string
	switch s.Server {
	case prefill.VLLM:
		c, err = r.fromTokens(raw, "", s, post)
		fields = `"skip_special_tokens":false,"spaces_between_special_tokens":false`
	case prefill.SGLang:
		c, err = r.fromInputIDs(raw, s, post)
		fields = `"skip_special_tokens":false`
	default:
		c, err = r.fromLlamaTokens(raw, s, post)
		fields = `"preserved_tokens":` + s.Calls.TagTokens
	}
	if len(c.Body) > 0 {
		replaced := []string{"skip_special_tokens", "spaces_between_special_tokens", "preserved_tokens"}
		c.Body = []byte(push(without(string(c.Body), replaced), fields))
	}
	return c, err
}

// fromLlamaTokens is fromTokens for llama.cpp.
func (r *Request) fromLlamaTokens(raw string, s prefill.Support, post prefill.Post) (Continuation, error) {
	chat, prompt, err := r.sameAsChat(s, post)
	if err != nil {
		return Continuation{}, err
	}
	output, err := call(post, "/tokenize", encode(object{"model": gjson.Get(chat, "model").Value(), "content": raw}))
	count := int(output.Get("tokens.#").Int())
	tokens := push(prompt.Get("tokens").Raw, strings.Trim(output.Get("tokens").Raw, "[]"))
	body := set(without(chat, slices.Concat(chatOnly, limits)), "prompt", tokens)
	if r.limit > 0 {
		body = set(body, "max_tokens", strconv.Itoa(r.limit-count))
	}
	return Continuation{Body: []byte(body), Via: Completions, Tokens: count}, err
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

// writeCalls returns calls as the model has written them so far, from the first name on. state has read the
// arguments of the last.
func writeCalls(syntax prefill.CallSyntax, calls []prefill.Call, state *Arguments) string {
	if state.Whole() {
		return syntax.Write(calls...)
	}
	index := len(calls) - 1
	last := calls[index]
	written := ""
	if index > 0 {
		written = syntax.Write(calls[:index]...) + cmp.Or(syntax.Next, syntax.First)
	}
	switch {
	case !syntax.Tagged():
		return strings.TrimRight(written+syntax.Head(index, last, syntax.AfterName)+last.Arguments, prefill.Space)
	case !state.hasKey:
		return written + syntax.Head(index, last, syntax.NameEnd())
	}

	// Put a stand-in for the last value, which is open unless it is a string that has just ended.
	value := last.Arguments[state.valueStart:]
	end := ""
	if state.Place() == afterString {
		end = syntax.StringEnd
	} else if strings.HasPrefix(value, `"`) {
		value += `"`
	}
	var members []string
	var lastKey, lastValue string
	for key, each := range gjson.Parse(last.Arguments[:state.valueStart] + "null}").ForEach {
		if lastValue != "" {
			members = append(members, syntax.Member(lastKey, lastValue))
		}
		lastKey = key.Str
		lastValue = each.Raw
	}
	members = append(members, syntax.OpenMember(lastKey, value)+end)
	return written + syntax.Head(index, last, syntax.AfterName) + strings.Join(members, syntax.BeforeKey)
}
