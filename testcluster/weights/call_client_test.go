// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/tidwall/gjson"
)

// toolCall is a call as a client has assembled it.
type toolCall struct {
	// key is the index or the ID by which events refer to the call.
	key, id, name, arguments string
	ended                    bool
}

// callClient assembles the tool calls of a stream in any API, as strictly as the SDKs do. It shares
// no code with the gate.
type callClient struct {
	calls    []*toolCall
	problems []string
	// firstArguments counts the events up to the first one with arguments.
	firstArguments int
	// firstName counts those up to the first name, and lastArguments those up to the last arguments.
	firstName, lastArguments int
	// added is set while the latest event has added arguments.
	added bool

	// parts counts the blocks or items that have started, and open those that have not ended.
	parts, open int
}

func readCalls(events []string) *callClient {
	c := new(callClient)
	for i, event := range events {
		e := gjson.Parse(event[max(strings.IndexByte(event, '{'), 0):])
		if number := e.Get("sequence_number"); number.Exists() && e.Get("type").Str != "error" {
			c.require(number.Int() == int64(i), "event %d has another number", i)
		}
		c.chat(e)
		c.messages(e)
		c.responses(e)
		if c.firstName == 0 && len(c.calls) > 0 {
			c.firstName = i + 1
		}
		if c.added {
			c.lastArguments = i + 1
			c.added = false
		}
		if c.firstArguments == 0 && len(c.calls) > 0 && c.calls[0].arguments != "" {
			c.firstArguments = i + 1
		}
	}
	return c
}

func (c *callClient) require(ok bool, format string, args ...any) {
	if !ok {
		c.problems = append(c.problems, fmt.Sprintf(format, args...))
	}
}

// find returns the call with a key, or nil.
func (c *callClient) find(key string) *toolCall {
	if i := slices.IndexFunc(c.calls, func(call *toolCall) bool { return call.key == key }); i >= 0 {
		return c.calls[i]
	}
	return nil
}

func (c *callClient) start(key, id, name string) {
	isNew := !slices.ContainsFunc(c.calls, func(call *toolCall) bool { return call.key == key || call.id == id })
	c.require(isNew && id != "", "call %s with the ID %q is not new", key, id)
	c.calls = append(c.calls, &toolCall{key: key, id: id, name: name})
}

func (c *callClient) add(key, arguments string) {
	call := c.find(key)
	c.require(call != nil && !call.ended, "arguments outside call %s", key)
	if call != nil {
		call.arguments += arguments
		c.added = c.added || arguments != ""
	}
}

func (c *callClient) chat(e gjson.Result) {
	for _, part := range e.Get("choices.0.delta.tool_calls").Array() {
		index := part.Get("index")
		if name := part.Get("function.name").Str; name != "" {
			c.require(int(index.Int()) == len(c.calls), "call %s is out of order", index.Raw)
			c.start(index.Raw, part.Get("id").Str, name)
		}
		c.add(index.Raw, part.Get("function.arguments").Str)
	}
	if e.Get("choices.0.finish_reason").Str != "" {
		for _, call := range c.calls {
			call.ended = true
		}
	}
}

func (c *callClient) messages(e gjson.Result) {
	switch index := e.Get("index"); e.Get("type").Str {
	case "content_block_start":
		c.require(int(index.Int()) == c.parts, "block %s is out of order", index.Raw)
		c.parts++
		c.open++
		if block := e.Get("content_block"); block.Get("type").Str == "tool_use" {
			c.start(index.Raw, block.Get("id").Str, block.Get("name").Str)
		}
	case "content_block_delta":
		if arguments := e.Get("delta.partial_json"); arguments.Exists() {
			c.add(index.Raw, arguments.Str)
		}
	case "content_block_stop":
		c.open--
		if call := c.find(index.Raw); call != nil {
			call.ended = true
		}
	case "message_stop":
		c.require(c.open == 0, "%d blocks are open", c.open)
	}
}

func (c *callClient) responses(e gjson.Result) {
	item := e.Get("item")
	key := cmp.Or(e.Get("item_id").Str, item.Get("id").Str, item.Get("call_id").Str)
	switch e.Get("type").Str {
	case "response.output_item.added":
		index := e.Get("output_index")
		c.require(!index.Exists() || int(index.Int()) == c.parts, "item %s is out of order", index.Raw)
		c.parts++
		c.open++
		if item.Get("type").Str == "function_call" {
			c.start(key, item.Get("call_id").Str, item.Get("name").Str)
		}
	case "response.function_call_arguments.delta":
		c.add(key, e.Get("delta").Str)
	case "response.output_item.done":
		c.open--
		if call := c.find(key); call != nil {
			call.ended = true
			c.require(call.is(item), "the item %s differs from its deltas", item.Raw)
		}
	case "response.completed":
		c.require(c.open == 0, "%d items are open", c.open)
		final := e.Get(`response.output.#(type=="function_call")#`).Array()
		c.require(slices.EqualFunc(c.calls, final, (*toolCall).is), "the final output differs from the deltas")
	}
}

// is reports whether an item of Responses describes the call.
func (call *toolCall) is(item gjson.Result) bool {
	return item.Get("name").Str == call.name && canonical(item.Get("arguments").Str) == canonical(call.arguments)
}

// canonical returns the same text for equal JSON values.
func canonical(text string) string {
	if !gjson.Valid(text) {
		return "invalid: " + text
	}
	return encode(gjson.Parse(text).Value())
}

// summary is equal for responses with the same calls.
func (c *callClient) summary() string {
	var lines []string
	for _, call := range c.calls {
		lines = append(lines, call.name+" "+canonical(call.arguments))
	}
	return strings.Join(lines, "\n")
}
