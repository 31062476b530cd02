// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"strings"

	"github.com/tidwall/gjson"
)

// This file tells a finished response from an aborted one. Its functions go by the shape of the
// JSON, because a server also has these shapes on paths of its own.

// abortMessage is the message of the errors that stand for an abort.
const abortMessage = "the model server aborted the request"

var endMarkers = [][]byte{
	[]byte(`"finish_reason":"`), []byte(`"finish_reason": "`), []byte(`"abort"`), []byte(`"error"`),
	[]byte(`"message_delta"`), []byte(`"response.completed"`),
}

// MayEnd is a cheap test of an event's data. It is true for each event that can end the output or
// abort it.
func MayEnd(data []byte) bool {
	return slices.ContainsFunc(endMarkers, func(marker []byte) bool { return bytes.Contains(data, marker) })
}

// Aborted reports whether a response that is not streamed admits to an abort, but in a way that
// SDKs take for a result. It also serves for the events of streams without a Dialect.
func Aborted(data []byte) bool {
	root := gjson.ParseBytes(data)
	if root.IsObject() && isAborted(root) {
		return true
	}
	// SGLang's /generate has a list for a batch, and its /vertex_generate has that list in a field.
	if !root.IsArray() {
		root = root.Get("predictions")
	}
	return bytes.Contains(data, []byte(`"abort"`)) && slices.ContainsFunc(root.Array(), isAborted)
}

func isAborted(root gjson.Result) bool {
	switch kind := cmp.Or(root.Get("type").Str, root.Get("object").Str); kind {
	case "message":
		return root.Get("role").Str == "assistant" && root.Get("usage").Exists() && root.Get("stop_reason").Str == ""
	case "response":
		return root.Get("status").Str == "cancelled" ||
			root.Get("status").Str == "failed" && root.Get("error.code").Str == "server_error"
	default:
		if root.Get("_debug_info").Exists() { // Ollama has only rendered the prompt
			return false
		}
		// Ollama returns what it has if its runner dies.
		ollama := kind == "chat.completion" && root.Get("system_fingerprint").Str == "fp_ollama"
		return root.Get("meta_info.finish_reason.type").Str == "abort" ||
			root.Get("done").Type == gjson.False && root.Get("created_at").Exists() ||
			slices.ContainsFunc(root.Get("choices").Array(), func(choice gjson.Result) bool {
				reason := choice.Get("finish_reason").Str
				return isAbort(reason) || ollama && reason == ""
			})
	}
}

func isAbort(finishReason string) bool { return finishReason == "abort" || finishReason == "error" }

// abort marks an event that admits to an abort in such a way.
func (e *Event) abort(detail string) {
	e.Error = detail
	e.Fault = true
	e.Aborted = true
}

// Ending is the end of a Responses or Messages response that claims to be a success.
type Ending struct {
	// Tokens is the number of output tokens.
	Tokens int
	// Unfinished is set if the output itself shows that it was cut off.
	Unfinished bool
}

// ReadEnding reports whether a document or an event's data is an Ending. A response that reached a
// limit or a stop sequence is none. usedTool is set if StartsToolUse was true for an earlier event.
func ReadEnding(data []byte, usedTool bool) (Ending, bool) {
	if !bytes.Contains(data, []byte(`"completed"`)) && !bytes.Contains(data, []byte(`"end_turn"`)) {
		return Ending{}, false
	}
	root := gjson.ParseBytes(data)
	if root.Get("type").Str == "response.completed" {
		root = root.Get("response")
	}
	if root.Get("status").Str != "completed" &&
		cmp.Or(root.Get("stop_reason").Str, root.Get("delta.stop_reason").Str) != "end_turn" {
		return Ending{}, false
	}
	last := ""
	for _, item := range root.Get("output").ForEach {
		last = item.Get("arguments").Str
	}
	// After a finished call, a message ends with tool_use. SGLang closes the JSON of an aborted
	// one.
	usedTool = usedTool || root.Get(`content.#(type=="tool_use")`).Exists()
	tokens := root.Get("usage.output_tokens")
	return Ending{Tokens: int(tokens.Int()), Unfinished: usedTool || tokens.Raw == "0" || isTruncatedJSON(last)}, true
}

// isTruncatedJSON reports whether text is the start of a JSON value. Other invalid JSON is the
// model's own mistake, which its client may want to see.
func isTruncatedJSON(text string) bool {
	return errors.Is(json.NewDecoder(strings.NewReader(text)).Decode(new(json.RawMessage)), io.ErrUnexpectedEOF)
}

// StartsToolUse reports whether an event's data starts a tool call in Messages.
func StartsToolUse(data []byte) bool {
	return bytes.Contains(data, []byte(`"tool_use"`)) && gjson.GetBytes(data, "content_block.type").Str == "tool_use"
}

// MarkAborted changes a document with an Ending so that Aborted is true.
func MarkAborted(document []byte) []byte {
	if gjson.GetBytes(document, "stop_reason").Exists() {
		return []byte(replace(string(document), "stop_reason", "null"))
	}
	return []byte(set(replace(string(document), "status",
		`"failed"`), "error", encode(object{"code": "server_error", "message": abortMessage})))
}

// AbortEvent returns the error event that replaces the event of an Ending.
func (d *Dialect) AbortEvent(ending []byte) []byte {
	if d == Messages {
		return []byte(typedEvent("error", object{"error": object{"type": "api_error", "message": abortMessage}}))
	}
	return []byte(typedEvent("error", object{
		"message":         abortMessage,
		"code":            "server_error",
		"param":           nil,
		"sequence_number": gjson.GetBytes(ending, "sequence_number").Int(),
		"error": object{
			"message": abortMessage,
			"type":    "server_error",
			"code":    "server_error",
			"param":   nil,
		},
	}))
}
