// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"bytes"
	"cmp"
	"errors"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
)

const (
	chatPath = "/v1/chat/completions"
	// reasoningChat lacks its closing brace.
	reasoningChat = `{"model":"m","stream":true,"stream_options":{"include_usage":true},"messages":[{"role":"user","content":"#reason."}]`
)

func optionScenarios(server string) []scenario {
	const (
		request  = `{"model":"m","stream":true,`
		document = `"max_tokens":2000,"thinking":{"type":"enabled","budget_tokens":1024},"messages":[{"role":"user","content":"Go."},{"role":"assistant","content":[{"type":"tool_use","id":"a","name":"read","input":{}}]},` +
			`{"role":"user","content":[{"type":"tool_result","tool_use_id":"a","content":[{"type":"document","source":{"type":"text","data":"One."}}]},{"type":"text","text":"#reason."}]}]}`
	)
	return map[string][]scenario{
		"llamacpp": {
			{"budget", chatPath, reasoningChat + `,"thinking_budget_tokens":6}`, "", true},
			{"inline reasoning", chatPath, reasoningChat + `,"reasoning_format":"none"}`, "", false},
			{"logprobs", chatPath, reasoningChat + `,"logprobs":true,"top_logprobs":1}`, "", true},
		},
		"vllm": {
			{"budget", chatPath, reasoningChat + `,"thinking_token_budget":99}`, "", true},
			{"document", "/v1/messages", request + document, "", true},
		},
	}[server]
}

func TestCutAnywhere_Options(t *testing.T) {
	for _, server := range []string{"llamacpp", "vllm", "sglang"} {
		t.Run(server, func(t *testing.T) {
			post := recorded(t, server+"-options")
			for _, c := range optionScenarios(server) {
				t.Run(c.name, func(t *testing.T) {
					cutAnywhere(t, post, c, Policy{}, false)
					cutAnywhere(t, post, c, Policy{Hold: true}, false)
				})
			}
			t.Run("choices", func(t *testing.T) { cutChoices(t, post, reasoningChat+`,"n":2}`) })
			t.Run("choices at the limit", func(t *testing.T) {
				cutChoices(t, post,
					strings.Replace(reasoningChat, "#reason", "Go", 1)+
						`,"n":2,"max_tokens":4,"chat_template_kwargs":{"enable_thinking":false}}`)
			})
		})
	}
}

func TestCustomToolsAreNotConverted(t *testing.T) {
	request := dialect.Responses.Parse([]byte(
		`{"model":"m","stream":true,"input":"Go.","tools":[{"type":"custom","name":"record"}]}`,
	))
	sameCount := func(string, []byte) (int, []byte, error) {
		return http.StatusOK, []byte(`{"count":5,"usage":{"input_tokens":5}}`), nil
	}
	err := request.CheckConversion(prefill.Support{Server: prefill.SGLang, Text: true}, sameCount)
	if !dialect.IsObstacle(err) {
		t.Errorf("got %v, want an obstacle", err)
	}
}

// choice assembles one choice of a stream.
func choice(stream []byte, index int) *client {
	var own strings.Builder
	for line := range strings.Lines(string(stream)) {
		i := gjson.Get(strings.TrimPrefix(line, "data: "), "choices.0.index")
		if !i.Exists() || i.Int() == int64(index) {
			own.WriteString(line)
		}
	}
	c := assemble(own.String())
	c.reasoning, c.text = strings.TrimSpace(c.reasoning), strings.TrimSpace(c.text)
	return c
}

// cutChoices cuts a stream with two choices after each event.
func cutChoices(t *testing.T, post prefill.Post, body string) {
	t.Helper()
	random, request := rand.New(rand.NewPCG(1, 2)), dialect.Chat.Parse([]byte(body))
	support := must(prefill.Probe(post, request.ProbeFields))
	_, original, _ := post(chatPath, request.Body)
	ownIDs := choice(original, 0).id != choice(original, 1).id // as on SGLang
	var sent []byte
	for event := range bytes.SplitAfterSeq(original, []byte("\n\n")) {
		sent = append(sent, event...)
		s := New(request, Policy{Hold: true})
		s.SetSupport(support)
		live, whole, err := relay(s, random, sent, false, false)
		got := live
		for step := 0; !whole; step++ {
			if err != nil && !errors.Is(err, ErrNextStep) || step > 4 || s.Obstacle() != nil {
				t.Fatalf("step %d: %v, %v after\n%s", step, err, s.Obstacle(), got)
			}
			next := must(s.Next(post))
			_, events, _ := post(cmp.Or(s.Path(), chatPath), next)
			events, whole, err = relay(s, random, events, true, false)
			got = append(got, events...)
		}
		if s.Uncounted() {
			_, counted, _ := post(chatPath, request.CountRequest())
			got = append(got, s.Close(counted)...)
		}
		for i := range 2 {
			if have, want := choice(live, i), choice(sent, i); have.reasoning+have.text != want.reasoning+want.text {
				t.Fatalf("choice %d is not live: %s of %s", i, have.summary(), want.summary())
			}
			have, want := choice(got, i), choice(original, i)
			want.problems = nil
			if ownIDs {
				have.problems = slices.DeleteFunc(have.problems, func(p string) bool { return p == "the ID changed" })
			}
			if have.summary() != want.summary() ||
				have.inputTokens != want.inputTokens ||
				bytes.Count(got, []byte("[DONE]")) != 1 {
				t.Fatalf("choice %d is %s, want %s\n%s", i, have.summary(), want.summary(), got)
			}
		}
	}
}

func TestChoices_OwnSeedAndWholeToolCalls(t *testing.T) {
	s := chatStream(`,"n":2,"seed":7`, Policy{Hold: true}, continuesAll)
	got := must(s.Feed([]byte(
		strings.Replace(toolChunk, `{"delta"`, `{"index":1,"delta"`, 1) + openingChunk + stopChunk,
	)))
	if string(got) != openingChunk+stopChunk {
		t.Errorf("the client got %s", got)
	}
	if next := must(s.Next(noEndpoints)); string(next) != `{"messages":[],"n":1,"seed":8}` {
		t.Errorf("the next server gets %s", next)
	}
}

func TestInlineReasoning_PromptHasItsTagsOnce(t *testing.T) {
	for _, c := range []struct{ opening, closing, text, want string }{
		{"<t>\n", "\n</t>\n\n", "<t>\nHm", `["Hm","",true]`},
		{"<t>\n", "\n</t>\n\n", "<t>\nHm\n</t>\n\nSo", `["Hm","So",true]`},
		{"", "\n</t>\n\n", "<t>\nHm\n</t>", `["Hm","","content"]`},
		{"", "\n</t>\n\n", "Hm", `["Hm","",true]`},
		{"", "", "So", `["So",true]`},
		{"<t>\n", "\n</t>\n\n", "So", `["So",true]`},
		{"<t>\n", "\n</t>\n\n", "<t", `[]`},
	} {
		support := continuesAll
		support.Open, support.Close = c.opening, c.closing
		s := chatStream(`,"reasoning_format":"none"`, Policy{}, support)
		must(s.Feed([]byte(textChunk(c.text))))
		next := must(s.Next(noEndpoints))
		got := gjson.GetBytes(next, "[messages.0.reasoning_content,messages.0.content,continue_final_message]").Raw
		if got != c.want {
			t.Errorf("%q: the next server gets %s", c, next)
		}
	}
}

func TestLogprobs_OffsetsContinue(t *testing.T) {
	chunk := framed(`{"choices":[{"text":"é b","logprobs":{"text_offset":[0,1]}}]}`)
	s := New(dialect.Completions.Parse([]byte(`{"prompt":"","max_tokens":9,"logprobs":0}`)), Policy{})
	must(s.Feed(chunk))
	must(s.Next(noEndpoints))
	if got := must(s.Feed(chunk)); !bytes.Contains(got, []byte("[3,4]")) {
		t.Errorf("the client got %s", got)
	}
}

// SGLang counts an image as one token in /tokenize, and as many when it generates.
func TestConversion_Image(t *testing.T) {
	r := dialect.Responses.Parse([]byte(
		`{"input":[{"role":"user","content":[{"type":"input_image","image_url":"data:a"}]}]}`,
	))
	err := r.CheckConversion(
		prefill.Support{Server: prefill.SGLang},
		func(path string, body []byte) (int, []byte, error) {
			if path == "/v1/responses" ||
				path == chatPath && gjson.GetBytes(body, "messages.0.content.0.image_url.url").Str == "data:a" {
				return tokenizer(64)(path, body)
			}
			return tokenizer(1)(path, body)
		},
	)
	if err != nil {
		t.Error(err)
	}
}

func TestKeepAlive_AfterOpaqueOutput(t *testing.T) {
	call := []string{
		`{"type":"response.created","sequence_number":0,"response":{}}`,
		`{"type":"response.output_item.added","sequence_number":1,"item":{"id":"a","type":"function_call"}}`,
		`{"type":"response.function_call_arguments.delta","sequence_number":2,"item_id":"a","delta":"{}"}`,
		`{"type":"response.output_item.done","sequence_number":3,"item":{"id":"a","arguments":"{}"}}`,
	}
	for _, c := range []struct {
		api    *dialect.Dialect
		events []string
		want   string
	}{
		{dialect.Chat, []string{`{"choices":[{"delta":{"audio":{}}}]}`}, `"delta":{}`},
		{dialect.Chat, []string{`{"other":"format"}`}, ": keep-alive"},
		{dialect.Responses, call[:2], `"output":[{"id":"a","type":"function_call"}]`},
		{dialect.Responses, call[:3], `"sequence_number":3,"item_id":"a","delta":""`},
		{dialect.Responses, call, `"output":[{"id":"a","arguments":"{}"}]`},
	} {
		s := New(c.api.Parse([]byte("{}")), Policy{})
		must(s.Feed(framed(c.events...)))
		if got := s.KeepAlive(); !strings.Contains(got, c.want) {
			t.Errorf("%q follows %s", got, c.events)
		}
	}
}
