// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
)

func framed(events ...string) []byte {
	return []byte("data: " + strings.Join(events, "\n\ndata: ") + "\n\n")
}

// The events that precede an abort look like those of a success, and must not be taken for one.
func TestAbortIsNoEnding(t *testing.T) {
	item := framed(
		`{"type":"response.output_item.added","item":{"type":"message","id":"a"}}`,
		`{"type":"response.output_text.delta","item_id":"a","delta":"Half"}`,
		`{"type":"response.output_item.done","item":{"type":"message","id":"a","status":"completed"}}`,
	)
	block := framed(`{"type":"content_block_start","index":0,"content_block":{"type":"text"}}`,
		`{"type":"content_block_delta","index":0,"delta":{"type":"text_delta","text":"Half"}}`,
		`{"type":"content_block_stop","index":0}`)
	for _, c := range []struct {
		api    *dialect.Dialect
		output []byte
		last   string
	}{
		{
			dialect.Responses,
			item,
			`{"type":"response.failed","response":{"error":{"code":"server_error","message":"Aborted"}}}`,
		},
		{dialect.Responses, item, `{"type":"response.failed","response":{"error":null}}`},
		{dialect.Responses, item, `{"type":"response.completed","response":{"status":"cancelled"}}`},
		{dialect.Messages, block, `{"type":"message_delta","delta":{"stop_reason":null}}`},
		{
			dialect.Chat,
			[]byte(textChunk("Half")),
			`{"choices":[{"index":0,"finish_reason":"abort"},{"index":1,"finish_reason":"stop"}]}`,
		},
	} {
		s := New(c.api.Parse([]byte(`{"messages":[]}`)), Policy{})
		if got := string(must(s.Feed(c.output))); !strings.HasSuffix(strings.TrimRight(got, "\"}]\n"), "Half") {
			t.Errorf("the client has %s", got)
		}
		got, err := s.Feed(framed(c.last))
		if _, fault := errors.AsType[*FaultError](err); !fault || len(got) > 0 {
			t.Errorf("%s: %v after %s", c.last, err, got)
		}
		if got, whole := s.End(nil, true); whole {
			t.Errorf("%s: the stream ends with %s", c.last, got)
		}
	}
}

// Under load, vLLM puts several tokens into one event, and names the text before the reasoning.
func TestEventWithSeveralTokens(t *testing.T) {
	s := chatStream(`,"max_tokens":100`, Policy{Hold: true}, prefill.Support{
		Server:             prefill.LlamaCpp,
		Text:               true,
		Reasoning:          true,
		TextAfterReasoning: true,
	})
	chunk := func(delta string, input, output int) []byte {
		return framed(fmt.Sprintf(`{"choices":[{"delta":{%s}}],"usage":{"prompt_tokens":%d,"completion_tokens":%d}}`,
			delta, input, output))
	}
	for _, c := range []struct {
		event      []byte
		text, left string
	}{
		{chunk(`"content":"One two","reasoning":"Count."`, 20, 7), "One two", "93"},
		{chunk(`"content":" three four"`, 27, 2), "One two three four", "91"},
	} {
		if got := must(s.Feed(c.event)); !strings.Contains(string(got), `"prompt_tokens":20,`) {
			t.Fatalf("the client has %s", got)
		}
		next := gjson.ParseBytes(must(s.Next(noEndpoints)))
		if next.Get("messages.0.reasoning").Str != "Count." ||
			next.Get("messages.0.content").Str != c.text ||
			next.Get("max_tokens").Raw != c.left {
			t.Errorf("the next server gets %s", next)
		}
	}
}

// Text waits for the probe of its server, but not also for that server's next token.
func TestUnblocked(t *testing.T) {
	for sent, want := range map[string]string{
		textChunk("So"):             textChunk("So"),
		textChunk("So") + toolChunk: textChunk("So"),
		toolChunk:                   "",
	} {
		s := chatStream("", Policy{Hold: true}, prefill.Support{})
		if got := string(must(s.Feed([]byte(sent)))) + s.Unblocked(); got != "" {
			t.Errorf("before the probe, the client has %s", got)
		}
		s.SetSupport(tagged)
		if s.Unblocked() != want {
			t.Errorf("after the probe, the client lacks %q", want)
		}
		if got := want + string(must(s.Feed([]byte(stopChunk)))); got != sent+stopChunk {
			t.Errorf("in the end, the client has %s", got)
		}
	}
}
