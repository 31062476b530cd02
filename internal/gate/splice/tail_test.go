// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"errors"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
)

func TestTail(t *testing.T) {
	const stop = `,"stop":"<END>"` // vLLM withholds four characters
	for _, c := range []struct {
		name, fields string
		vllm         bool
		// events are separated by "|". live is what the client has before the cut, and input what
		// the next server gets.
		events, live, input string
	}{
		{"a word", "", false, "Dear| Tom", "Dear Tom", "Dear Tom"},
		{"a blank line", "", false, "Tom|,|\n|\n", "Tom,", "Tom,"},
		{"the word after it", "", false, "Tom|\n|\n|I", "Tom\n\nI", "Tom\n\nI"},
		{"several tokens in an event", "", false, "Dear| Tom\n\n", "Dear", "Dear"},
		{"at most a word", "", false, "a\n\n|b\n\n", "a\n\nb\n\n", "a\n\nb\n\n"},
		{
			"endless white space", "", false, "a" + strings.Repeat("|\n", maxTail+1),
			"a" + strings.Repeat("\n", maxTail+1), "a" + strings.Repeat("\n", maxTail+1),
		},
		{"the start of a stop string", stop, false, "a| <|E", "a", "a"},
		{"a token that a stop string may have cut", `,"stop":"ffer"`, false, "We| can| o", "We can", "We can"},
		{"the first word beside a stop string", stop, false, "We", "We", "We"},
		{"white space beside a stop string", stop, false, "a|b\n\n|c|d\n\n|e", "ab\n\nc", "ab\n\nc"},
		{"no continuation", `,"echo":true,"temperature":0`, false, "a|\n", "a\n", ""},
		// The tokens are "今天", "天气", "非常好", "我们", "去", "公园".
		{"inside a token", stop, true, "今天天|气非|常|好我", "今天天气非常", "今天天气非常好"},
		{"up to the end of a word", stop, true, "P|ho|tosynthesis i", "Pho", "Photosynthesis"},
		{
			"with the stop string in the output",
			stop + `,"include_stop_str_in_output":true`,
			true,
			"今天|天气",
			"今天天气",
			"今天天气",
		},
	} {
		s, got := chatStream(c.fields, Policy{VLLM: c.vllm}, continuesAll), ""
		for event := range strings.SplitSeq(c.events, "|") {
			got += string(must(s.Feed([]byte(textChunk(event)))))
		}
		forked := must(s.Fork().Next(noEndpoints))
		rest, _ := s.End(nil, false)
		next := must(s.Next(noEndpoints))
		live, all, input := assemble(got).text, assemble(got+string(rest)).text, gjson.GetBytes(next,
			"messages.0.content").Str
		if live != c.live || input != c.input || input != "" && all != input || string(forked) != string(next) {
			t.Errorf("%s: the client has %q, then %q; the next server gets %s, and a rival %s",
				c.name, live, all, next, forked)
		}
	}
}

// The last word does not wait for a tool call to end.
func TestTail_BeforeBufferedToolCall(t *testing.T) {
	s := chatStream(`,"stop":"<END>"`, Policy{Hold: true, VLLM: true}, continuesAll)
	got := must(s.Feed([]byte(textChunk("I will sa") + textChunk("ve") + toolChunk)))
	if client := assemble(string(got)); client.text != "I will save" || client.arguments != "" {
		t.Errorf("the client has %s", client.summary())
	}
}

func TestFullContextEndsWithLength(t *testing.T) {
	for message, full := range map[string]bool{
		"request (256 tokens) exceeds the available context size (256 tokens), try increasing it": true,
		"The input (520 tokens) is longer than the model's context length (512 tokens).":          true,
		"unknown model": false,
	} {
		s := chatStream("", Policy{}, continuesAll)
		must(s.Feed([]byte(openingChunk)))
		must(s.Next(noEndpoints))
		_, err := s.Feed(framed(`{"error":{"code":400,"message":"` + message + `"}}`))
		got, whole := s.End(nil, false)
		if errors.Is(err, ErrNextStep) != full ||
			whole != full ||
			strings.Contains(string(got), `"finish_reason":"length"`) != full {
			t.Errorf("%s: %v, then %s", message, err, got)
		}
	}
}

// Output is appended to the client's own assistant message where the server has continued that.
func TestFinalAssistantMessage(t *testing.T) {
	const conversation, flags = `"messages":[{"role":"user","content":"Q"},{"role":"assistant","content":"A"}]`, `,"continue_final_message":true,"add_generation_prompt":false`
	const appended, newTurn = `[["user","assistant"],["Q","AB"]]`, `[["user","assistant","assistant"],["Q","A","B"]]`
	for _, c := range []struct {
		support      prefill.Support
		fields, want string
	}{
		{prefill.Support{Server: prefill.LlamaCpp}, "", appended},
		{prefill.Support{Server: prefill.LlamaCpp, StartsNewTurn: true}, "", newTurn},
		{prefill.Support{Server: prefill.Ollama}, "", appended},
		{prefill.Support{Server: prefill.VLLM}, flags, appended},
		{prefill.Support{Server: prefill.VLLM}, "", newTurn},
		{prefill.Support{Server: prefill.SGLang}, flags, appended},
		{prefill.Support{Server: prefill.SGLang}, "", `[["user","user","assistant"],["Q","A","B"]]`},
	} {
		s := New(dialect.Chat.Parse([]byte("{"+conversation+c.fields+"}")), Policy{})
		c.support.Text = true
		s.SetSupport(c.support)
		must(s.Feed([]byte(textChunk("B"))))
		next := must(s.Next(noEndpoints))
		if gjson.GetBytes(next, "[messages.#.role,messages.#.content]").Raw != c.want {
			t.Errorf("server %d gets %s", c.support.Server, next)
		}
	}
}

// A prompt that the samples did not reveal as changed is not continued either.
func TestChangedPromptIsRefused(t *testing.T) {
	s := chatStream("", Policy{}, continuesAll)
	must(s.Feed([]byte(openingChunk)))
	_, err := s.Next(func(_ string, body []byte) (int, []byte, error) {
		if text := gjson.GetBytes(body, "messages.0.content").Str; text != "" {
			return 200, []byte(`{"prompt":"Q:` + text + `"}`), nil
		}
		return 200, []byte(`{"prompt":"System. Q:"}`), nil
	})
	if !dialect.IsObstacle(err) {
		t.Errorf("got %v, want an obstacle", err)
	}
}
