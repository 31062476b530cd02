// SPDX-License-Identifier: Apache-2.0

package evidence

import (
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/tidwall/gjson"
)

// The defects of an answer. They complete the sentence "its answers are".
const (
	Empty    = "empty"
	Repeated = "one repeated token"
	Errors   = "server errors"
	Void     = "vectors without values"
)

// Defect returns what a broken engine could have done to a text, or "". A healthy model may write
// such a text too, if its client asks for that.
func Defect(text string) string {
	const (
		maxTokenBytes = 32
		minRepeats    = 6
	)
	text = strings.TrimSpace(text)
	if text == "" {
		return Empty
	}

	// A text repeats a token if shifting it by that token's length leaves it the same. One more
	// byte stands for the space that was trimmed.
	for length := 1; length <= maxTokenBytes && length*minRepeats <= len(text)+1; length++ {
		if text[length:] == text[:len(text)-length] {
			return Repeated
		}
	}
	return ""
}

// Answer is a model's response that was not streamed.
type Answer struct {
	// Text is its reasoning and its text.
	Text string
	// Tool is set if it calls a tool, or has other output than text.
	Tool bool
	// Truncated is set if it ends at the request's limit of tokens.
	Truncated bool
	// IsVoid is set for a vector of which each number is zero, or no number at all.
	IsVoid bool
	// Tokens is the server's count of its tokens, or an estimate.
	Tokens int
}

// Defect is the function Defect for an answer.
func (a Answer) Defect() string {
	switch {
	case a.IsVoid:
		return Void
	case a.Tool:
		return ""
	}
	return Defect(a.Text)
}

// IsUnusable reports whether a defect is worth asking another server. White space is not, nor is an
// answer that its limit has cut before the first word.
func (a Answer) IsUnusable() bool {
	if a.Defect() == Empty {
		return a.Text == "" && !a.Truncated
	}
	return a.Defect() != ""
}

// Varied reports whether an answer cannot be the beginning of a repetition, as "..." can.
func (a Answer) Varied() bool {
	text := strings.TrimSpace(a.Text)
	first, _ := utf8.DecodeRuneInString(text)
	return a.Tool || strings.Trim(text, string(first)+" ") != ""
}

// ReadAnswer reads a response in any API that generates text. It reports false for any other
// document.
func ReadAnswer(document []byte) (Answer, bool) {
	const bytesPerToken = 4
	var answer Answer
	found := false
	for key, value := range gjson.ParseBytes(document).ForEach {
		switch key.Str {
		case "choices":
			found = true
			answer.add(value.Get("0"))
			answer.Truncated = value.Get("0.finish_reason").Str == "length"
		case "message", "content", "output", "response", "thinking":
			found = true
			answer.add(value)
		case "usage":
			answer.Tokens = int(value.Get("completion_tokens").Int() + value.Get("output_tokens").Int())
		case "eval_count", "tokens_predicted":
			answer.Tokens = int(value.Int())
		case "done_reason":
			if value.Str == "load" || value.Str == "unload" { // Ollama was not asked for text
				return Answer{}, false
			}
			answer.Truncated = value.Str == "length"
		case "stop_reason", "stop_type", "status":
			answer.Truncated = slices.Contains([]string{"max_tokens", "limit", "incomplete"}, value.Str)
		}
	}
	if answer.Tokens <= 0 {
		answer.Tokens = len(answer.Text) / bytesPerToken
	}
	return answer, found
}

// add adds the output in a part of a response: a text, a message, or a list of blocks.
func (a *Answer) add(part gjson.Result) {
	// A client can make a server repeat any JSON, so the depth is bounded.
	const maxDepth = 5
	a.addAtDepth(part, maxDepth)
}

func (a *Answer) addAtDepth(part gjson.Result, depth int) {
	if part.Type == gjson.String {
		a.Text += part.Str
		return
	}
	if depth == 0 || part.Type != gjson.JSON {
		return
	}

	for key, value := range part.ForEach {
		switch key.Str { // it is empty in a list
		case "", "message", "content", "text", "reasoning", "reasoning_content", "thinking", "refusal":
			a.addAtDepth(value, depth-1)
		case "tool_calls", "images":
			a.Tool = a.Tool || value.Get("0").Exists()
		case "function_call", "audio":
			a.Tool = a.Tool || value.IsObject()
		case "type":
			a.Tool = a.Tool || value.Str == "tool_use" || strings.HasSuffix(value.Str, "_call")
		}
	}
}
