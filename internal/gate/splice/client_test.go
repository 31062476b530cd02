// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/tidwall/gjson"
)

// client assembles a stream of any dialect as strictly as the SDKs' stream helpers do. It shares no
// code with the decoders.
type client struct {
	reasoning, text, arguments string
	calls, starts, finishes    int
	inputTokens, outputTokens  int64
	problems                   []string

	id       string
	sequence int64
	// open has each block or item that was started, and texts its deltas.
	open  map[string]bool
	texts map[string]string
}

func assemble(stream string) *client {
	c := &client{open: map[string]bool{}, texts: map[string]string{}}
	for line := range strings.Lines(stream) {
		data := strings.TrimPrefix(line, "data: ")
		if data[0] != '{' {
			continue
		}
		e := gjson.Parse(data)
		c.require(gjson.Valid(data), "invalid JSON")
		if id := e.Get("id").Str + e.Get("response.id").Str; id != "" {
			c.id = cmp.Or(c.id, id)
			c.require(c.id == id, "the ID changed")
		}
		c.usage(e)
		switch kind := e.Get("type").Str; {
		case strings.HasPrefix(kind, "response."):
			c.responses(kind, e)
		case kind != "":
			c.messages(kind, e)
		default:
			c.chunk(e)
		}
	}
	c.require(c.finishes == 1 && c.starts <= 1, "not one start and one finish")
	return c
}

func (c *client) require(ok bool, problem string) {
	if !ok {
		c.problems = append(c.problems, problem)
	}
}

func (c *client) usage(e gjson.Result) {
	u := gjson.Parse(e.Get("usage").Raw + e.Get("message.usage").Raw + e.Get("response.usage").Raw)
	input := u.Get("prompt_tokens").Int() + u.Get("input_tokens").Int() + u.Get("cache_read_input_tokens").Int()
	output := u.Get("completion_tokens").Int() + u.Get("output_tokens").Int()
	c.require(!u.Get("total_tokens").Exists() || u.Get("total_tokens").Int() == input+output,
		"the total is not the sum")
	c.inputTokens = cmp.Or(input, e.Get("prompt_eval_count").Int(), e.Get("tokens_evaluated").Int(), c.inputTokens)
}

func (c *client) chunk(e gjson.Result) {
	delta := gjson.Parse(e.Get("choices.0.delta").Raw + e.Get("message").Raw)
	c.text += delta.Get("content").Str + e.Get("choices.0.text").Str + e.Get("content").Str + e.Get("response").Str
	c.reasoning += delta.Get("reasoning_content").Str + delta.Get("reasoning").Str + delta.Get("thinking").Str
	c.arguments += delta.Get("tool_calls.0.function.arguments").String()
	if delta.Get("tool_calls.0.function.name").Str != "" {
		c.calls++
	}
	if e.Get("choices.0.finish_reason").Str != "" || e.Get("done").Bool() || e.Get("stop").Bool() {
		c.finishes++
	}
	c.outputTokens = e.Get("usage.completion_tokens").Int() + e.Get("eval_count").Int() +
		e.Get("tokens_predicted").Int()
}

func (c *client) messages(kind string, e gjson.Result) {
	switch index := e.Get("index").Raw; kind {
	case "message_start":
		c.starts++
	case "content_block_start":
		c.require(index == strconv.Itoa(len(c.open)), "a block is out of order")
		c.open[index] = true
		if e.Get("content_block.type").Str == "tool_use" {
			c.calls++
		}
	case "content_block_delta", "content_block_stop":
		c.require(c.open[index], "an event outside its block")
		c.open[index] = kind != "content_block_stop"
		c.text += e.Get("delta.text").Str
		c.reasoning += e.Get("delta.thinking").Str
		c.arguments += e.Get("delta.partial_json").Str
	case "message_delta":
		c.outputTokens = e.Get("usage.output_tokens").Int()
	case "message_stop":
		c.finishes++
		c.require(!slices.Contains(slices.Collect(maps.Values(c.open)), true), "a block is still open")
	}
}

func (c *client) responses(kind string, e gjson.Result) {
	c.require(!e.Get("sequence_number").Exists() || e.Get("sequence_number").Int() == c.sequence,
		"a gap in the sequence numbers")
	c.sequence++
	id, delta := cmp.Or(e.Get("item_id").Str, e.Get("item.id").Str, e.Get("item.call_id").Str), e.Get("delta").Str
	c.require(id == "" || c.open[id] != (kind == "response.output_item.added"), "an event outside its item")
	c.texts[id] += delta
	for _, path := range []string{"text", "part.text", "item.content.0.text", "item.summary.0.text"} {
		c.require(!e.Get(path).Exists() || e.Get(path).Str == c.texts[id], path+" differs from the deltas")
	}
	switch kind {
	case "response.created":
		c.starts++
	case "response.in_progress":
		// The JavaScript SDK replaces its record of the output with this one.
		output := ""
		for _, item := range e.Get("response.output").Array() {
			output += cmp.Or(item.Get("content.0.text").Str, item.Get("summary.0.text").Str)
		}
		c.require(c.starts == 1 && output == c.reasoning+c.text, "in_progress differs from the deltas")
	case "response.output_item.added":
		c.open[id] = true
		if e.Get("item.type").Str == "function_call" {
			c.calls++
		}
	case "response.output_item.done":
		c.open[id] = false
	case "response.output_text.delta":
		c.text += delta
	case "response.function_call_arguments.delta":
		c.arguments += delta
	case "response.completed", "response.incomplete":
		c.finishes++
		c.outputTokens = e.Get("response.usage.output_tokens").Int()
		final := ""
		for _, item := range e.Get("response.output").Array() {
			text := cmp.Or(item.Get("content.0.text").Str, item.Get("summary.0.text").Str) + item.Get("arguments").Str +
				item.Get("input").Str
			c.require(text == c.texts[cmp.Or(item.Get("id").Str, item.Get("call_id").Str)],
				"a final item differs from its deltas")
			final += text
		}
		// Ollama itself omits the text before a tool call.
		c.require(final == c.reasoning+c.text+c.arguments || c.calls > 0 && final == c.arguments,
			"the final output is incomplete")
	default:
		c.reasoning += delta
	}
}

// alignSpace adopts the white space around the tags of another response, which is the template's.
func (c *client) alignSpace(other *client) {
	if strings.EqualFold(strings.TrimSpace(c.text), strings.TrimSpace(other.text)) {
		c.text = other.text
	}
}

// summary is equal for all complete responses to a request. The sampler picks the case of each
// word.
func (c *client) summary() string {
	return strings.ToLower(fmt.Sprintf("%q %q %q, %d calls, %v", c.reasoning, c.text, c.arguments, c.calls, c.problems))
}
