// SPDX-License-Identifier: Apache-2.0

package prefill

import (
	"encoding/json"
	"net/http"
	"strconv"
	"strings"

	"github.com/tidwall/gjson"
)

// CallSyntax is what a chat template puts around the name and the arguments of a tool call. The zero
// value means that the server cannot continue a call.
//
// A template has the arguments either as one JSON object, or tagged: each key and each value by
// itself, with strings unescaped.
type CallSyntax struct {
	// AfterText is the white space between text and the first call.
	AfterText string
	// AfterCall is the white space between two calls.
	AfterCall string
	// Open precedes the name.
	Open string
	// AfterName precedes the JSON object, or the first key.
	AfterName string
	// Close follows the JSON object, or the last value.
	Close string

	// AfterKey precedes a tagged value. It and the fields below are empty for JSON.
	AfterKey string
	// AfterValue precedes each further key.
	AfterValue string
	// NoArguments follows the name of a call without arguments, and closes it.
	NoArguments string
}

// Call is a tool call. Its arguments are a JSON object, or the start of one.
type Call struct {
	Name      string
	Arguments string
}

// Known reports whether the server can continue a call.
func (c CallSyntax) Known() bool { return c.Open != "" }

// Tagged reports whether the arguments are tagged.
func (c CallSyntax) Tagged() bool { return c.AfterKey != "" }

// String describes the result for operators.
func (c CallSyntax) String() string {
	if c.Known() {
		return "tool calls can be continued, so resume: always streams them"
	}
	return "tool calls cannot be continued, so resume: always buffers them"
}

// Write returns a whole call as the model writes it.
func (c CallSyntax) Write(call Call) string {
	if !c.Tagged() {
		return c.Open + call.Name + c.AfterName + call.Arguments + c.Close
	}
	var members []string
	for key, value := range gjson.Parse(call.Arguments).ForEach {
		text := value.Raw
		if value.Type == gjson.String {
			text = value.Str
		}
		members = append(members, key.Str+c.AfterKey+text)
	}
	if members == nil {
		return c.Open + call.Name + c.NoArguments
	}
	return c.Open + call.Name + c.AfterName + strings.Join(members, c.AfterValue) + c.Close
}

// ValueEnd returns the tag that ends a tagged value, with the white space before it.
func (c CallSyntax) ValueEnd() string { return c.Close[:strings.IndexByte(c.Close, '>')+1] }

// NameEnd returns the tags that follow the name of a tagged call, whether or not it has arguments.
func (c CallSyntax) NameEnd() string {
	end := ""
	for i := range len(c.AfterName) {
		if start := c.AfterName[:i+1]; c.AfterName[i] == '>' && strings.HasPrefix(c.NoArguments, start) {
			end = start
		}
	}
	return end
}

// sampleCalls are the calls of one message. The first two show the syntax, and the others test it.
// The keys are in order, because some templates sort them.
var sampleCalls = []Call{
	{"first_tool", `{"first_key": "first_value", "second_key": "second_value"}`},
	{"second_tool", `{}`},
	{"third_tool", `{"list": [1, 2], "number": 3, "text": "a \"b\"\n\\ c"}`},
	{"first_tool", `{"first_key": "first_value"}`},
}

// ProbeCalls finds out whether a server can continue half a tool call. probed is the result of Probe
// with the same fields. An error means that the result is not known yet.
func ProbeCalls(post Post, fields string, probed Support) (CallSyntax, error) {
	server := probed.Server
	if !probed.Text || (server != LlamaCpp && server != VLLM && server != SGLang) {
		return CallSyntax{}, nil
	}
	p := newProber(post, fields)
	request := withoutFlags(p.fields)
	request["messages"] = conversationWithCalls()

	if server != LlamaCpp {
		rendered := p.renderTokens(request)
		return findSyntax(rendered.Get("text").Str + rendered.Get("prompt").Str), p.err
	}
	syntax := findSyntax(p.call("/apply-template", request).Get("prompt").Str)
	if !syntax.Known() || !p.parsesContinuation() {
		return CallSyntax{}, p.err
	}
	return syntax, p.err
}

// parsesContinuation reports whether llama.cpp is recent enough to parse its output together with the
// message that it continues. Older versions ignore continue_final_message, so they accept a request
// with contradictory flags.
func (p *prober) parsesContinuation() bool {
	p.fields["add_generation_prompt"] = true
	p.fields["continue_final_message"] = true
	p.render(LlamaCpp, sample{}, message("", sampleText))
	return p.status == http.StatusBadRequest
}

// conversationWithCalls returns a conversation with sampleCalls and their results.
func conversationWithCalls() []object {
	var calls, results []object
	for i, call := range sampleCalls {
		id := "call0000" + strconv.Itoa(i) // Mistral's templates require nine characters
		function := object{"name": call.Name, "arguments": call.Arguments}
		calls = append(calls, object{"id": id, "type": "function", "function": function})
		results = append(results, object{"role": "tool", "tool_call_id": id, "content": "Sample result"})
	}
	assistant := message("", sampleText)
	assistant["tool_calls"] = calls
	return append([]object{{"role": "user", "content": "Hello"}, assistant}, results...)
}

// findSyntax reads the syntax from a prompt with sampleCalls. It returns the zero value unless that
// syntax reproduces all of them. That rules out templates that number their calls, or enclose them
// in a list.
func findSyntax(prompt string) CallSyntax {
	_, rendered, _ := strings.Cut(prompt, sampleText)
	rest := rendered
	before := func(marker string) (text string) {
		text, rest, _ = strings.Cut(rest, marker)
		return text
	}

	// Read up to the end of the first call's arguments.
	var c CallSyntax
	start := before("first_tool")
	c.Open = strings.TrimLeft(start, Space)
	c.AfterText = strings.TrimSuffix(start, c.Open)
	if afterName, arguments, isJSON := cutObject(rest); isJSON {
		c.AfterName = afterName
		rest = rest[len(afterName)+len(arguments):]
	} else {
		c.AfterName = before("first_key")
		c.AfterKey = before("first_value")
		c.AfterValue = before("second_key")
		before("second_value")
	}

	// What follows it, up to the opening of the next call, closes it.
	closing := strings.TrimSuffix(before("second_tool"), c.Open)
	c.Close = strings.TrimRight(closing, Space)
	c.AfterCall = strings.TrimPrefix(closing, c.Close)
	if c.Tagged() {
		c.NoArguments = strings.TrimSuffix(before("third_tool"), c.AfterCall+c.Open)
	}

	if !c.reproduces(rendered) {
		return CallSyntax{}
	}
	return c
}

// cutObject finds the arguments of the first sample call, if a text has them as JSON.
func cutObject(text string) (before, arguments string, found bool) {
	key := strings.Index(text, `"first_key"`)
	start := strings.LastIndexByte(text[:max(key, 0)], '{')
	if start < 0 {
		return "", "", false
	}
	var value json.RawMessage
	err := json.NewDecoder(strings.NewReader(text[start:])).Decode(&value)
	return text[:start], string(value), err == nil
}

// reproduces reports whether the syntax gives the rendering of sampleCalls, apart from the white
// space in JSON, and whether the end of a tagged value can be told from its text.
func (c CallSyntax) reproduces(rendered string) bool {
	if c.Open == "" || c.Close == "" || len(c.Open)+len(c.Close) > 2*maxTag {
		return false
	}
	if c.Tagged() {
		endsWithTag := strings.HasPrefix(strings.TrimLeft(c.ValueEnd(), Space), "<")
		if !endsWithTag || !strings.HasPrefix(c.AfterValue, c.ValueEnd()) {
			return false
		}
	}
	var written strings.Builder
	for _, call := range sampleCalls {
		written.WriteString(c.Write(call))
	}
	return strings.HasPrefix(Squeeze(rendered), Squeeze(written.String()))
}

// Squeeze returns a text without its white space.
func Squeeze(text string) string { return strings.Join(strings.Fields(text), "") }
