// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
)

// The conversations have the shapes that Claude Code and Codex send.
const (
	noteSchema = `{"type":"object","properties":{"note":{"type":"string"},"title":{"type":"string"},"body":{"type":"string"},"count":{"type":"integer"}}}`
	claudeCode = `"system":[{"type":"text","text":"x-anthropic-billing-header: v=1"},{"type":"text","text":"Be brief."},{"type":"text","text":"Use tools.","cache_control":{"type":"ephemeral"}}],
		"thinking":{"type":"adaptive"},"output_config":{"effort":"high"},"metadata":{"user_id":"u"},"context_management":{"edits":[]},
		"tools":[{"name":"FUNCTION","description":"Saves <a> note.","input_schema":` + noteSchema + `}],
		"messages":[{"role":"user","content":[{"type":"text","text":"One."},{"type":"text","text":"Two."}]},{"role":"system","content":[{"type":"text","text":"Remember."}]},
			{"role":"assistant","content":[{"type":"thinking","thinking":"Hm.","signature":"s"},{"type":"text","text":"Looking."},
				{"type":"tool_use","id":"a","name":"FUNCTION","input":{"note":"é"}},{"type":"tool_use","id":"b","name":"FUNCTION","input":{}}]},
			{"role":"user","content":[{"type":"tool_result","tool_use_id":"a","content":"ok"},
				{"type":"tool_result","tool_use_id":"b","content":[{"type":"text","text":"first"},{"type":"text","text":"second"}]},{"type":"text","text":"PROMPT"}]}]`
	codex = `"instructions":"Be brief.","reasoning":{"summary":"auto"},"store":false,"include":["reasoning.encrypted_content"],"prompt_cache_key":"k","tool_choice":"auto","parallel_tool_calls":true,
		"tools":[{"type":"function","name":"FUNCTION","description":"Saves a note.","strict":false,"parameters":` +
		noteSchema + `},{"type":"web_search"},
			{"type":"namespace","name":"goals","description":"Goals.","tools":[{"type":"function","name":"get","description":"Gets one.","strict":false,"parameters":` +
		noteSchema + `}]}],
		"input":[{"type":"message","role":"developer","content":[{"type":"input_text","text":"One."},{"type":"input_text","text":"Two."}]},
			{"type":"message","role":"user","content":[{"type":"input_text","text":"Go."}]},
			{"type":"reasoning","id":"rs_1","summary":[],"content":[{"type":"reasoning_text","text":"Hm."}]},
			{"type":"message","role":"assistant","content":[{"type":"output_text","text":"Looking."}]},
			{"type":"function_call","call_id":"a","name":"FUNCTION","arguments":"{\"note\":\"é\"}"},{"type":"function_call","call_id":"b","name":"get","namespace":"goals","arguments":"{}"},
			{"type":"function_call_output","call_id":"a","output":"ok"},{"type":"function_call_output","call_id":"b","output":[{"type":"input_text","text":"first"},{"type":"input_text","text":"second"}]},
			{"type":"message","role":"user","content":[{"type":"input_text","text":"PROMPT"}]}]`
)

// detourScenarios are those of vLLM and SGLang, whose scripts choose a response by words in the
// prompt.
func detourScenarios(server string) (all []scenario) {
	text, reasoning, tool, object, function := "THINK", "THINK", "THINK TOOL", "THINK JSON", "save_note"
	schema := `{"type":"object","properties":{"answer":{"type":"string"},"count":{"type":"integer"}}}`
	if server == "sglang" {
		text, reasoning, tool, object, function, schema = "@text", "@think", "@tool", "@json", "save", noteSchema
	}
	const messages = `"messages":[{"role":"user","content":"PROMPT"}]`
	for _, api := range []struct{ path, input, limit, agent, format, noReasoning string }{
		{
			"/v1/chat/completions",
			messages + `,"stream_options":{"include_usage":true}`,
			"max_tokens",
			messages +
				`,"stream_options":{"include_usage":true},"tools":[{"type":"function","function":{"name":"FUNCTION","parameters":` +
				noteSchema + `}}]`,
			`"response_format":{"type":"json_schema","json_schema":{"name":"a","schema":` + schema + `}}`,
			`"chat_template_kwargs":{"enable_thinking":false}`,
		},
		{
			"/v1/messages",
			messages,
			"max_tokens",
			claudeCode,
			`"output_config":{"format":{"type":"json_schema","schema":` + schema + `}}`,
			`"thinking":{"type":"disabled"}`,
		},
		{
			"/v1/responses",
			`"input":"PROMPT"`,
			"max_output_tokens",
			codex,
			`"text":{"format":{"type":"json_schema","name":"a","schema":` + schema + `}}`,
			`"reasoning":{"effort":"none"}`,
		},
	} {
		add := func(name, prompt, fields string, limit int, mayFail string) {
			body := fmt.Sprintf(`{"model":"m","stream":true,%q:%d,%s}`,
				api.limit, limit,
				strings.NewReplacer("PROMPT", prompt, "FUNCTION", function, "\n", "", "\t", "").Replace(fields))
			all = append(all, scenario{name, api.path, body, mayFail, true})
		}
		add("text", text, api.input, 300, "")
		add("limit in reasoning", reasoning, api.input, 12, "")
		add("no reasoning", text, api.input+","+api.noReasoning, 12, "")
		add("agent", tool, api.agent, 300, dialect.CauseTool)
		add("JSON", object, api.input+","+api.format, 300, dialect.CauseServer)
	}
	return all
}

// tokenizer is a server that counts so many tokens in the client's request, and one in anything
// else.
func tokenizer(input int) prefill.Post {
	return func(string, []byte) (int, []byte, error) {
		return http.StatusOK, fmt.Appendf(nil, `{"count":1,"tokens":[7],"max_model_len":99,"input_tokens":%d}`,
			input), nil
	}
}

var tagged = prefill.Support{
	Server:             prefill.VLLM,
	Text:               true,
	Reasoning:          true,
	TextAfterReasoning: true,
	KeepsSpace:         true,
	Open:               "<t>\n",
	Close:              "\n</t>\n\n",
}

func reasoningChunks(pieces ...string) (events []byte) {
	for _, piece := range pieces {
		events = fmt.Appendf(events, `data: {"choices":[{"delta":{"reasoning":%q}}]}`+"\n\n", piece)
	}
	return events
}

// A detour is taken only if the server counts the same prompt.
func TestDetour_OtherPrompt(t *testing.T) {
	for kind, want := range map[string]string{"text": "different prompt", "thinking": ""} {
		s := New(dialect.Messages.Parse([]byte(`{"messages":[]}`)), Policy{Hold: true})
		s.SetSupport(tagged)
		must(s.Feed(framed(fmt.Sprintf(`{"type":"content_block_start","index":0,"content_block":{"type":%q}}`, kind),
			fmt.Sprintf(`{"type":"content_block_delta","index":0,"delta":{"type":"%s_delta",%[1]q:"So"}}`, kind))))
		_, err := s.Next(tokenizer(2))
		if s.Path() != "" || s.Restarted() != (want == "") || want != "" && !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v, path %q, restarted %v", kind, err, s.Path(), s.Restarted())
		}
	}
}

// What no detour can carry is known before a failure, so that the log has it.
func TestDetour_UnconvertibleRequests(t *testing.T) {
	sglang := tagged
	sglang.Server = prefill.SGLang
	const image, custom = `{"messages":[{"role":"user","content":[{"type":"image_url"}]}]}`, `{"input":"","tools":[{"type":"custom"}]}`
	for _, c := range []struct {
		api             *dialect.Dialect
		body            string
		server          prefill.Support
		reasoning, text bool
	}{
		{dialect.Chat, image, tagged, false, true},
		{dialect.Chat, image, sglang, true, true},
		{dialect.Responses, custom, tagged, false, true},
		{dialect.Responses, custom, sglang, true, true},
		{
			dialect.Messages,
			`{"messages":[{"role":"user","content":[{"type":"tool_result","content":[{"type":"document"}]}]}]}`,
			tagged,
			true,
			true,
		},
		{dialect.Chat, `{"messages":[],"logprobs":true}`, tagged, false, true},
	} {
		if got := c.api.Parse([]byte(c.body)).Support(c.server); got.Reasoning != c.reasoning || got.Text != c.text {
			t.Errorf("%s on server %d: %v", c.body, c.server.Server, got)
		}
	}
}

// vLLM returns its prompt as output if that ends in what looks like half a character.
func TestDetour_NoBrokenCharacter(t *testing.T) {
	s := chatStream("", Policy{}, tagged)
	must(s.Feed(reasoningChunks("\nA llama ", "\uFFFD")))
	var raw string
	next := must(s.Next(func(path string, body []byte) (int, []byte, error) {
		raw += gjson.GetBytes(body, "prompt").Str
		return tokenizer(1)(path, body)
	}))
	if raw != "<t>\nA llama " || s.Path() != "/v1/completions" || gjson.GetBytes(next, "max_tokens").Int() != 97 {
		t.Errorf("%s gets %s after %q", s.Path(), next, raw)
	}
}

// Where reasoning cannot be continued, it is still live. A new start is appended, unless it repeats
// the old one.
func TestRestart(t *testing.T) {
	for _, c := range []struct {
		again       []string
		want, model string
	}{
		{[]string{"One", " two three"}, "One two three", "One two three"},
		{[]string{"One"}, "One two", "One two"},
		{[]string{"One", " or", " more"}, "One two\n\nOne or more", "One or more"},
	} {
		s := chatStream("", Policy{Hold: true}, prefill.Support{
			Server:             prefill.Ollama,
			Text:               true,
			TextAfterReasoning: true,
		})
		got := string(must(s.Feed(reasoningChunks("One ", "two"))))
		next := must(s.Next(noEndpoints))
		if string(next) != string(s.request.Body) || !s.Restarted() || assemble(got).reasoning != "One two" {
			t.Fatalf("the next server gets %s after %s", next, got)
		}
		got += string(must(s.Feed(append(reasoningChunks(c.again...), textChunk("Three")...))))
		if client := assemble(got); client.reasoning != c.want || client.text != "Three" {
			t.Errorf("the client has %s", client.summary())
		}
		last := gjson.GetBytes(must(s.Next(noEndpoints)), "messages.0")
		if last.Get("reasoning").Str != c.model || last.Get("content").Str != "Three" {
			t.Errorf("a third server continues %s", last)
		}
	}
}

func TestDetour_StopStringsHoldInReasoning(t *testing.T) {
	for _, c := range []struct {
		fields, matched, want string
		ends                  bool
	}{
		{`,"stop":"violet"`, "violet", "Red and blue ", true},
		{`,"stop":["violet"],"include_stop_str_in_output":true`, "violet", "Red and blue violet", true},
		{`,"stop":["violet"],"include_stop_str_in_output":true`, "</t>", "Red and blue ", false},
	} {
		s := chatStream(c.fields, Policy{}, tagged)
		events := string(must(s.Feed(reasoningChunks("Red", " "))))
		stops := gjson.GetBytes(must(s.Next(tokenizer(1))), "stop").Array()
		if fmt.Sprint(stops) != "[violet </t>]" {
			t.Errorf("%s: the next server stops at %v", c.fields, stops)
		}
		rest, _ := s.Feed(fmt.Appendf(nil,
			`data: {"choices":[{"text":" and blue ","finish_reason":"stop","stop_reason":%q}]}`+"\n\ndata: [DONE]\n\n",
			c.matched))

		var reasoning strings.Builder
		for line := range strings.Lines(events + string(rest)) {
			reasoning.WriteString(gjson.Get(strings.TrimPrefix(line, "data: "), "choices.0.delta.reasoning").Str)
		}
		if reasoning.String() != c.want || s.Finished() != c.ends {
			t.Errorf("%s, at %s: finished %v after %q", c.fields, c.matched, s.Finished(), reasoning.String())
		}
	}
}

// vLLM refuses a fifth stop string.
func TestDetour_TagIsATokenBesideFourStopStrings(t *testing.T) {
	s := chatStream(`,"stop":["1","2","3","4"]`, Policy{}, tagged)
	must(s.Feed(reasoningChunks("Red")))
	next := must(s.Next(tokenizer(1)))
	if got := gjson.GetBytes(next, "[stop,stop_token_ids]").Raw; got != `[["1","2","3","4"],[7]]` {
		t.Errorf("the next server stops at %s", got)
	}
}
