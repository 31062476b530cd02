// SPDX-License-Identifier: Apache-2.0

package serving

import (
	"bytes"
	"encoding/json"
	"fmt"

	"github.com/tidwall/gjson"
)

// A request with this tool gets the model's text as the argument of a call.
const (
	tool            = `{"type":"function","function":{"name":"tell","parameters":{"type":"object"}}}`
	argumentsPrefix = `{"story":"`
	argumentsSuffix = `"}`
)

// greedy makes the text predictable. The server adds it to a request with tools, because a gate
// that saw it could replay the call instead of buffering it.
const greedy = `,"temperature":0`

// escape returns text as the inside of a JSON string.
func escape(text string) string {
	quoted, _ := json.Marshal(text) // a string always encodes
	return string(quoted[1 : len(quoted)-1])
}

// toolCaller rewrites the text of a chat stream as one tool call.
type toolCaller struct{ started bool }

func (c *toolCaller) rewrite(line []byte) []byte {
	data, ok := bytes.CutPrefix(line, []byte("data: "))
	delta := gjson.GetBytes(data, "choices.0.delta")
	if !ok || !delta.Exists() {
		return line
	}
	role, call, name, arguments := "", "", "", escape(delta.Get("content").Str)
	if !c.started {
		role, call, name, arguments = `"role":"assistant",`, `"id":"call_1","type":"function",`, `"name":"tell",`, argumentsPrefix+arguments
	}
	if gjson.GetBytes(data, "choices.0.finish_reason").Str != "" {
		arguments += argumentsSuffix
	}
	c.started = true
	rewritten := fmt.Appendf(nil, `{%s"tool_calls":[{"index":0,%s"function":{%s"arguments":"%s"}}]}`,
		role, call, name, escape(arguments))
	return bytes.Replace(line, []byte(delta.Raw), rewritten, 1)
}
