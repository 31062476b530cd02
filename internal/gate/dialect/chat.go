// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"fmt"
	"strconv"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
)

// Chat is the OpenAI chat completions API.
var Chat = &Dialect{
	suffix: "/chat/completions", Input: []string{"messages"}, Limit: "max_tokens", fields: commonFields,
	ErrorEvent: openAIErrorEvent,
	NewWriter:  func(r *Request) Writer { return newOpenAIWriter(r, `"delta":{}`) },
	decode:     decodeChat,
	inspect: func(r *Request) {
		r.checkConversation(r.values["messages"])
		r.checkFormat("response_format", r.values["response_format"])
		r.ProbeFields = continueFinalMessage(r.ProbeFields)
	},
	toChat: func(request gjson.Result, _ chatStyle) string { return request.Raw },
	extend: func(request string, p Prefix, _ prefill.Post) (string, error) { return extendChat(request, p), nil },
}

func extendChat(request string, p Prefix) string {
	message := object{"role": "assistant", "content": p.Text}
	if p.Reasoning != "" {
		message["reasoning_content"] = p.Reasoning
		message["reasoning"] = p.Reasoning
	}
	return continueFinalMessage(withMessage(request, message))
}

func continueFinalMessage(request string) string {
	return set(set(request, "add_generation_prompt", "false"), "continue_final_message", "true")
}

func decodeChat(data gjson.Result, e *Event) {
	const path = "choices.0.delta."
	reasoned := false
	for key, value := range decodeChunk(data, "delta", e).ForEach {
		switch name := key.Str; {
		case name == "role":
		case name == "content" && value.Type == gjson.String:
			e.add(Text, path+"content", value)
		case (name == "reasoning_content" || name == "reasoning") && value.Str != "":
			if !reasoned { // some versions of vLLM send both
				e.add(Reasoning, path+name, value)
			}
			reasoned = true
		case name == "tool_calls" && value.IsArray():
			for i, call := range value.Array() {
				e.Tool = true
				e.Function = call.Get("function").IsObject()
				for _, field := range []string{nameSuffix, argumentsSuffix} {
					e.add(
						callTrack+call.Get("index").Raw+field,
						path+"tool_calls."+strconv.Itoa(i)+".function"+field,
						call.Get("function"+field),
					)
				}
			}
		case value.Type == gjson.String:
			e.add("delta."+name, path+gjson.Escape(name), value)
		case value.IsObject(), value.IsArray() && value.Get("0").Exists():
			e.Opaque = &Obstacle{CauseOutput, fmt.Sprintf("part of the response's %.40s was sent", name)}
		}
	}
}
