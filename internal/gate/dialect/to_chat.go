// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// vLLM and SGLang serve Messages and Responses by converting them to a chat request, each in its
// own way. This file arrives at the same conversation, for a Continuation. The server's token count
// decides whether it did.

// chatStyle is one way to convert a request.
type chatStyle struct {
	sglang bool
	// oneSystem is for templates that accept a system message only at the start.
	oneSystem bool
	// alwaysReasons is for templates that cannot turn reasoning off.
	alwaysReasons bool
	// textOnly is for models without vision, for which SGLang drops the images in tool results.
	textOnly bool
}

func chatStyles(server prefill.Server) []chatStyle {
	if server == prefill.SGLang {
		return []chatStyle{
			{sglang: true},
			{sglang: true, oneSystem: true},
			{sglang: true, textOnly: true},
			{sglang: true, oneSystem: true, textOnly: true},
		}
	}
	return []chatStyle{{}, {oneSystem: true}, {alwaysReasons: true}, {oneSystem: true, alwaysReasons: true}}
}

// content describes a request's input and tools.
type content struct {
	// media is set for images and the like.
	media bool
	// specialTools is set for tools that are not converted for vLLM.
	specialTools bool
	// turnReasoning is set if the input has reasoning that no later message from the user follows.
	turnReasoning bool
	// kinds lists the roles and types that occur.
	kinds string
}

func (r *Request) scanContent() (c content) {
	const maxKinds = 64
	kinds := map[string]bool{}
	note := func(kind string) {
		if len(kinds) < maxKinds {
			kinds[kind] = true
		}
	}
	var scan func(list string, depth int)
	scan = func(list string, depth int) {
		if !strings.HasPrefix(list, "[") || depth > 2 { // a message, its tool result, and the parts of that
			return
		}
		for _, item := range jsonscan.Members(list) {
			fields := pick(item, "type", "role", "clear_at", "content", "output", "reasoning", "reasoning_content",
				"thinking")
			kind := gjson.Parse(fields[0]).Str
			c.media = c.media ||
				slices.ContainsFunc([]string{
					"image", "audio", "video", "file", "embeds",
				}, func(word string) bool { return strings.Contains(kind, word) })
			note(strings.Repeat(">", depth) + kind + gjson.Parse(fields[1]).Str + gjson.Parse(fields[2]).Str)
			if kind == "reasoning" ||
				slices.ContainsFunc(fields[5:], func(value string) bool {
					return value != "" && value != "null" && value != `""`
				}) {
				c.turnReasoning = true
			} else if c.turnReasoning && fields[1] == `"user"` && !strings.Contains(fields[3], `"tool_result"`) {
				c.turnReasoning = false
			}
			scan(fields[3], depth+1)
			scan(fields[4], depth+1)
		}
	}
	scan(r.input, 0)
	for _, tool := range jsonscan.Members(r.tools) {
		fields := pick(tool, "type", "defer_loading")
		kind := gjson.Parse(fields[0]).Str
		c.specialTools = c.specialTools || r.Dialect == Responses && (kind == "custom" || kind == "tool_search")
		note("tool:" + kind + fields[1])
	}
	c.kinds = strings.Join(slices.Sorted(maps.Keys(kinds)), " ")
	return c
}

type chatMessage struct {
	Role             string   `json:"role"`
	Content          any      `json:"content,omitempty"`
	Reasoning        string   `json:"reasoning,omitempty"`
	ReasoningContent string   `json:"reasoning_content,omitempty"`
	ToolCalls        []object `json:"tool_calls,omitempty"`
	ToolCallID       string   `json:"tool_call_id,omitempty"`
}

// chatFunction has its fields in the order in which SGLang gives them to a template.
type chatFunction struct {
	Name         string          `json:"name"`
	Description  json.RawMessage `json:"description,omitempty"`
	Parameters   json.RawMessage `json:"parameters,omitempty"`
	Strict       json.RawMessage `json:"strict,omitempty"`
	DeferLoading json.RawMessage `json:"defer_loading,omitempty"`
}

// chatRequest is a chat request under construction.
type chatRequest struct {
	chatStyle
	messages []*chatMessage
	tools    []object
}

func (c *chatRequest) add(m chatMessage) *chatMessage {
	c.messages = append(c.messages, &m)
	return &m
}

// last returns the last message, or an unattached one.
func (c *chatRequest) last() *chatMessage {
	if len(c.messages) == 0 {
		return new(chatMessage)
	}
	return c.messages[len(c.messages)-1]
}

func (c *chatRequest) addTool(name string, tool, schema gjson.Result) {
	f := chatFunction{
		name, []byte(tool.Get("description").Raw), []byte(schema.Raw), []byte(tool.Get("strict").Raw),
		[]byte(tool.Get("defer_loading").Raw),
	}
	if c.sglang && len(f.Strict) == 0 {
		f.Strict = []byte("false")
	}
	c.tools = append(c.tools, object{"type": "function", "function": f})
}

func (m *chatMessage) addCall(id, name, arguments string) {
	m.ToolCalls = append(m.ToolCalls, object{
		"id":       id,
		"type":     "function",
		"function": object{"name": name, "arguments": arguments},
	})
}

// addReasoning sets the field of each server.
func (m *chatMessage) addReasoning(text, separator string) {
	if m.Reasoning != "" {
		text = m.Reasoning + separator + text
	}
	m.Reasoning = text
	m.ReasoningContent = text
}

// encode returns the request with the fields of the original that are not dropped, and more.
func (c *chatRequest) encode(original gjson.Result, dropped string, more map[string]string) string {
	body := without(original.Raw, strings.Fields(dropped+" messages tools tool_choice metadata store service_tier"))
	body = set(set(body, "messages", encode(c.messages)), "stream_options", `{"include_usage":true}`)
	if choice := original.Get("tool_choice"); len(c.tools) > 0 {
		body = set(set(body, "tools", encode(c.tools)), "tool_choice",
			encode(cmp.Or(choice.Str, choice.Get("type").Str, "auto")))
	}
	for _, name := range []string{
		"max_tokens", "stop", "reasoning_effort", "chat_template_kwargs", "response_format", "parallel_tool_calls",
		"thinking_token_budget",
	} {
		if more[name] != "" {
			body = set(body, name, more[name])
		}
	}
	return body
}

// texts returns the strings of content that is a string or a list of parts.
func texts(content gjson.Result) (all []string) {
	for _, part := range content.Array() {
		if text := cmp.Or(part.Str, part.Get("text").Str); text != "" {
			all = append(all, text)
		}
	}
	return all
}

// chatParts converts the text and images among blocks.
func chatParts(blocks ...gjson.Result) (parts []object) {
	for _, block := range blocks {
		if source := block.Get("source"); block.Get("type").Str == "image" {
			url := cmp.Or(source.Get("url").Str, "data:"+source.Get("media_type").Str+";base64,"+source.Get("data").Str)
			parts = append(parts, object{"type": "image_url", "image_url": object{"url": url}})
		} else if url := block.Get("image_url"); url.Type != gjson.Null {
			image := object{
				"url":    cmp.Or(url.Str, url.Get("url").Str),
				"detail": cmp.Or(url.Get("detail").Str, block.Get("detail").Str, "auto"),
			}
			parts = append(parts, object{"type": "image_url", "image_url": image})
		} else if text := cmp.Or(block.Str, block.Get("text").Str); text != "" {
			parts = append(parts, object{"type": "text", "text": text})
		}
	}
	return parts
}

// simplest returns parts as content: a string if it is just one text.
func simplest(parts []object) any {
	switch {
	case len(parts) == 0:
		return ""
	case len(parts) == 1 && parts[0]["type"] == "text":
		return parts[0]["text"]
	}
	return parts
}

func schemaFormat(format gjson.Result) string {
	switch format.Get("type").Str {
	case "json_schema":
		schema := object{
			"name":   cmp.Or(format.Get("name").Str, "response"),
			"schema": json.RawMessage(cmp.Or(format.Get("schema").Raw, "{}")),
		}
		return encode(object{"type": "json_schema", "json_schema": schema})
	case "json_object":
		return format.Raw
	}
	return ""
}

// thinkingArguments returns the template arguments for a Messages request's "thinking", or "".
func thinkingArguments(thinking gjson.Result) string {
	if !thinking.IsObject() {
		return ""
	}
	on := thinking.Get("type").Str != "disabled"
	return encode(object{"enable_thinking": on, "thinking": on})
}

func messagesToChat(request gjson.Result, style chatStyle) string {
	c := &chatRequest{chatStyle: style}
	system := texts(request.Get("system"))
	separator := "\n"
	isBilling := func(text string) bool { return !c.sglang && strings.HasPrefix(text, "x-anthropic-billing-header") }
	if !c.sglang {
		separator = ""
	}
	for _, message := range request.Get("messages").Array() {
		role := message.Get("role").Str
		content := message.Get("content")
		switch own := slices.DeleteFunc(texts(content), isBilling); {
		case role != "system" || c.sglang && !c.oneSystem:
			c.addBlocks(role, content)
		case len(own) == 0:
		case !c.oneSystem:
			c.add(chatMessage{Role: role, Content: strings.Join(own, "")})
		case !c.sglang:
			system = append(system, own...)
		case len(c.messages) == 0:
			system = append(system, joinTrimmed(own))
		default:
			c.addNote("<system>" + joinTrimmed(own) + "</system>")
		}
	}
	if system = slices.DeleteFunc(system, isBilling); len(system) > 0 {
		c.messages = slices.Insert(c.messages, 0, &chatMessage{
			Role:    "system",
			Content: strings.Join(system, separator),
		})
	}
	for _, tool := range request.Get("tools").Array() {
		if schema := tool.Get("input_schema"); schema.Exists() {
			c.addTool(tool.Get("name").Str, tool, schema)
		}
	}
	more := map[string]string{
		"stop": request.Get("stop_sequences").Raw, "reasoning_effort": request.Get("output_config.effort").Raw,
		"response_format": schemaFormat(request.Get("output_config.format")),
	}
	if request.Get("tool_choice.disable_parallel_tool_use").Bool() {
		more["parallel_tool_calls"] = "false"
	}
	dropped := "system stop_sequences thinking output_config output_format cache_control context_management"
	switch off := request.Get("thinking.type").Str == "disabled"; {
	case c.sglang:
		dropped += " chat_template_kwargs"
		more["chat_template_kwargs"] = thinkingArguments(request.Get("thinking"))
		more["reasoning_effort"] = strings.Replace(more["reasoning_effort"], "xhigh", "max", 1)
	case off && c.alwaysReasons:
		more["reasoning_effort"] = `"low"`
	case off:
		more["reasoning_effort"] = `"none"`
	default:
		more["thinking_token_budget"] = request.Get("thinking.budget_tokens").Raw
	}
	return c.encode(request, dropped, more)
}

func joinTrimmed(texts []string) string {
	for i, text := range texts {
		texts[i] = strings.TrimSpace(text)
	}
	return strings.Join(texts, "\n")
}

// addNote attaches a system message to the user's turn, as SGLang does.
func (c *chatRequest) addNote(note string) {
	last := c.last()
	if last.Role != "user" && last.Role != "tool" {
		last = c.add(chatMessage{Role: "user", Content: ""})
	}
	if parts, ok := last.Content.([]object); ok {
		last.Content = append(parts, object{"type": "text", "text": note})
	} else if text, _ := last.Content.(string); text != "" {
		last.Content = text + "\n\n" + note
	} else {
		last.Content = note
	}
}

// addBlocks converts one message of Messages.
func (c *chatRequest) addBlocks(role string, content gjson.Result) {
	m := chatMessage{Role: role}
	separator := ""
	if c.sglang {
		separator = "\n"
	}
	var parts []object
	for _, block := range content.Array() {
		switch block.Get("type").Str {
		case "thinking":
			m.addReasoning(block.Get("thinking").Str, separator)
		case "tool_use":
			m.addCall(block.Get("id").Str, block.Get("name").Str, cmp.Or(block.Get("input").Raw, "{}"))
		case "tool_result":
			if c.sglang && len(parts) > 0 { // vLLM puts the results first
				c.add(chatMessage{Role: role, Content: simplest(parts)})
				parts = nil
			}
			c.addResult(block.Get("tool_use_id").Str, block.Get("content"))
		default:
			parts = append(parts, chatParts(block)...)
		}
	}
	if len(parts) > 0 || len(m.ToolCalls) == 0 {
		m.Content = simplest(parts)
	}
	if len(parts) > 0 || role != "user" || !content.IsArray() {
		c.add(m)
	}
}

func (c *chatRequest) addResult(id string, content gjson.Result) {
	parts := chatParts(content.Array()...)
	result := c.add(chatMessage{Role: "tool", ToolCallID: id, Content: simplest(parts)})
	if c.sglang {
		return
	}
	result.Content = strings.Join(texts(content), "\n")
	if images := slices.DeleteFunc(parts, func(part object) bool { return part["type"] == "text" }); len(images) > 0 {
		c.add(chatMessage{Role: "user", Content: images})
	}
}

func responsesToChat(request gjson.Result, style chatStyle) string {
	c := &chatRequest{chatStyle: style}
	if instructions := request.Get("instructions").Str; instructions != "" {
		c.add(chatMessage{Role: "system", Content: instructions})
	}
	for _, item := range request.Get("input").Array() {
		c.addItem(item)
	}
	if c.sglang && c.oneSystem {
		c.mergeSystem()
	}
	for _, tool := range request.Get("tools").Array() {
		switch kind := tool.Get("type").Str; {
		case kind == "function":
			c.addTool(tool.Get("name").Str, tool, tool.Get("parameters"))
		case kind == "namespace" && !c.sglang:
			for _, member := range tool.Get("tools").Array() {
				c.addTool(tool.Get("name").Str+"__"+member.Get("name").Str, member, member.Get("parameters"))
			}
		}
	}
	return c.encode(
		request,
		"input instructions text include reasoning max_output_tokens max_tool_calls client_metadata truncation "+
			"background top_logprobs",
		map[string]string{
			"max_tokens":       request.Get("max_output_tokens").Raw,
			"reasoning_effort": request.Get("reasoning.effort").Raw,
			"response_format":  schemaFormat(request.Get("text.format")),
		},
	)
}

// addItem converts one input item of Responses.
func (c *chatRequest) addItem(item gjson.Result) {
	// The items of one turn share a message. vLLM starts another if the field is taken.
	assistant := func(free bool) *chatMessage {
		if c.last().Role == "assistant" && (free || c.sglang) {
			return c.last()
		}
		return c.add(chatMessage{Role: "assistant"})
	}
	role := item.Get("role").Str
	content := item.Get("content")
	switch kind := item.Get("type").Str; {
	case item.Type == gjson.String:
		c.add(chatMessage{Role: "user", Content: item.Str})
	case kind == "reasoning":
		first := texts(content)
		second := texts(item.Get("summary"))
		if len(first) == 0 || c.sglang && len(second) > 0 {
			first = second
		}
		if len(first) > 0 {
			assistant(c.last().Reasoning == "").addReasoning(strings.Join(first, "\n"), "\n")
		}
	case kind == "function_call":
		name := item.Get("name").Str
		if namespace := item.Get("namespace").Str; namespace != "" && !c.sglang {
			name = namespace + "__" + name
		}
		assistant(true).addCall(item.Get("call_id").Str, name, cmp.Or(item.Get("arguments").Str, "{}"))
	case kind == "custom_tool_call":
		assistant(true).addCall(item.Get("call_id").Str, item.Get("name").Str,
			`{"input": `+cmp.Or(item.Get("input").Raw, `""`)+"}")
	case kind == "function_call_output", kind == "custom_tool_call_output":
		m := c.add(chatMessage{
			Role:       "tool",
			ToolCallID: item.Get("call_id").Str,
			Content:    simplest(chatParts(item.Get("output").Array()...)),
		})
		if c.sglang && (c.textOnly || !item.Get("output.#(image_url)").Exists()) {
			m.Content = strings.Join(texts(item.Get("output")), "")
		}
	case role == "assistant":
		m := assistant(c.last().Content == nil)
		earlier, _ := m.Content.([]object)
		m.Content = append(earlier, chatParts(content.Array()...)...)
		if len(earlier) == 0 && len(texts(content)) == 0 {
			m.Content = ""
		}
	default:
		parts := chatParts(content.Array()...)
		if role == "developer" && c.sglang && len(parts) > 0 && parts[0]["type"] == "text" {
			role = "system"
			parts[0]["text"] = "Developer instructions:\n" + texts(content)[0]
		}
		c.add(chatMessage{Role: role, Content: simplest(parts)})
	}
}

// mergeSystem moves all system messages into the first message, as SGLang does for Responses.
func (c *chatRequest) mergeSystem() {
	var system []string
	c.messages = slices.DeleteFunc(c.messages, func(m *chatMessage) bool {
		if m.Role == "system" {
			system = append(system, texts(gjson.Parse(encode(m.Content)))...)
		}
		return m.Role == "system"
	})
	if len(system) > 0 {
		c.messages = slices.Insert(c.messages, 0, &chatMessage{Role: "system", Content: strings.Join(system, "\n\n")})
	}
}
