// SPDX-License-Identifier: Apache-2.0

package resume

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/tidwall/gjson"
)

const done = "data: [DONE]\n\n"

// piece is a chunk that is valid for both chat and text completions. reason is JSON.
func piece(text, reason string) string {
	return fmt.Sprintf(
		`data: {"choices":[{"index":0,"text":%[1]q,"delta":{"content":%[1]q},"finish_reason":%s}]}`+"\n\n",
		text, reason,
	)
}

func pieces(texts ...string) (stream string) {
	for _, text := range texts {
		stream += piece(text, "null")
	}
	return stream
}

// received returns a stream in mode Any whose client has received events. extra adds request
// fields.
func received(t *testing.T, path, extra, events string) *Stream {
	t.Helper()
	input := `{"messages":[{"role":"user","content":"hi"}]`
	if path == textPath {
		input = `{"prompt":"hi"`
	}
	s, err := New(Any, path, []byte(input+extra+"}"))
	if err != nil {
		t.Fatal(err)
	}
	if got, err := feed(s, events, 50); err != nil || got != events {
		t.Fatalf("%v after %q", err, got)
	}
	return s
}

func TestNew_AllowList(t *testing.T) {
	for extra, want := range map[string]string{
		`"future_option":1`:               `"future_option"`,
		`"MAX_TOKENS":5`:                  `"MAX_TOKENS"`, // Ollama ignores case
		`"n_cmpl":2`:                      `"n_cmpl"`,
		`"n":{}`:                          "single response",
		`"n_probs":3`:                     `"n_probs"`,
		`"use_beam_search":true`:          `"use_beam_search"`,
		`"return_token_ids":true`:         `"return_token_ids"`,
		`"t_max_predict_ms":100`:          `"t_max_predict_ms"`,
		`"session_params":{"id":"a"}`:     `"session_params"`,
		`"kv_transfer_params":{}`:         `"kv_transfer_params"`,
		`"max_tokens":5,"max_tokens":500`: "twice",
	} {
		for _, mode := range []Mode{Same, Any} {
			_, err := New(mode, chatPath, []byte(`{"messages":[],"temperature":0,`+extra+`}`))
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s with %s: %v, want %s", mode, extra, err, want)
			}
		}
	}
	for _, seed := range []string{"-1", "4294967295"} {
		if _, err := New(Same, chatPath, []byte(`{"messages":[],"seed":`+seed+`}`)); err == nil {
			t.Errorf("seed %s is random, but the answer would be replayed", seed)
		}
	}
}

// What cannot be continued is replayed if it is deterministic, and refused otherwise.
func TestNext_ReplayOnly(t *testing.T) {
	two := pieces(" a", " EN")
	ollama := strings.ReplaceAll(two, `{"choices"`, `{"system_fingerprint":"fp_ollama","choices"`)
	for _, c := range []struct{ path, extra, events, why string }{
		{chatPath, `,"echo":true`, two, "echo"},
		{chatPath, `,"presence_penalty":1.5`, two, "presence_penalty"},
		{chatPath, `,"truncate_prompt_tokens":10`, two, "truncate_prompt_tokens"},
		{chatPath, `,"include_reasoning":false`, two, "include_reasoning"},
		{chatPath, `,"add_generation_prompt":false`, two, "add_generation_prompt"},
		{chatPath, `,"stop_regex":"a+"`, two, "stop_regex"},
		{chatPath, `,"tool_choice":"find"`, two, "tool_choice"},
		{chatPath, `,"max_tokens":"9"`, two, "not a number"},
		{chatPath, `,"max_tokens":2`, two, "token limit"},
		{chatPath, `,"max_completion_tokens":9,"n_predict":2`, two, "token limit"},
		{chatPath, `,"stop":"END"`, two, "stop sequence"},
		{textPath, `,"max_tokens":9,"stop":["x","END"]`, two, "stop sequence"},
		{chatPath, `,"stream_options":{"include_usage":true}`, two + piece("", `"stop"`), "usage"},
		{chatPath, "", ollama, "Ollama"},
		{textPath, `,"max_tokens":9`, ollama, "Ollama"},
	} {
		s := received(t, c.path, c.extra+`,"temperature":0`, c.events)
		if next, err := s.Next(); err != nil || string(next) != string(s.asked.body) {
			t.Errorf("%s: the deterministic request became %s, %v", c.why, next, err)
		}
		var next []byte
		s, err := New(Any, c.path,
			[]byte(strings.Replace(string(s.asked.body), `"temperature":0`, `"temperature":1`, 1)))
		if err == nil {
			_, _ = feed(s, c.events, 50)
			if _, whole := s.Rest(); !whole {
				next, err = s.Next()
			}
		}
		if err == nil || !strings.Contains(err.Error(), c.why) {
			t.Errorf("%s: the sampled request became %s, %v", c.why, next, err)
		}
	}
}

func TestNext_Limits(t *testing.T) {
	for _, c := range []struct{ extra, field, want string }{
		{`,"max_tokens":-1`, "max_tokens", "-1"},
		{`,"n_predict":10`, "n_predict", "7"},
		{`,"max_tokens":4,"max_completion_tokens":10`, "[max_tokens,max_completion_tokens]", "[1,7]"},
		{`,"min_tokens":2`, "min_tokens", "0"},
		{
			`,"max_tokens":9,"n":1,"presence_penalty":0.0,"echo":false,"stop":["END"],"future_option":null`,
			"max_tokens",
			"6",
		},
	} {
		next, err := received(t, chatPath, c.extra, pieces(" a", " b", " c")).Next()
		if got := gjson.GetBytes(next, c.field).Raw; err != nil || got != c.want {
			t.Errorf("%s: %s is %s, want %s (%v)", c.extra, c.field, got, c.want, err)
		}
	}
}

func TestRest_FinishReasons(t *testing.T) {
	for reason, want := range map[string]string{
		`null`:            "resumed",
		`""`:              "resumed",
		`"paused"`:        "refused",
		`false`:           "refused",
		`"stop"`:          "whole",
		`"length"`:        "whole",
		`"tool_calls"`:    "whole",
		`"repetition"`:    "whole",
		`"eos_token"`:     "whole",
		`"stop_sequence"`: "whole",
	} {
		s, got := received(t, textPath, `,"max_tokens":9`, piece(" a", reason)), "resumed"
		if rest, whole := s.Rest(); whole && string(rest) == done {
			got = "whole"
		} else if _, err := s.Next(); err != nil {
			got = "refused"
		}
		if got != want || s.Whole() != (want == "whole") {
			t.Errorf("finish_reason %s: %s, want %s", reason, got, want)
		}
	}
}

// llama.cpp and TGI send no separate usage chunk for a text completion. Ollama does, after zeros.
func TestRest_UsageWithFinishReason(t *testing.T) {
	for tokens, want := range map[int]bool{1: true, 0: false} {
		last := fmt.Sprintf(
			`data: {"choices":[{"text":"","finish_reason":"stop"}],"usage":{"completion_tokens":%d}}`+"\n\n",
			tokens,
		)
		s := received(t, textPath, `,"max_tokens":9,"stream_options":{"include_usage":true}`, pieces(" a")+last)
		if _, whole := s.Rest(); whole != want {
			t.Errorf("with %d completion tokens: whole is %v", tokens, whole)
		}
	}
}

// Text that the gate cannot find in the events would be sent twice.
func TestNext_UnknownEvents(t *testing.T) {
	for _, event := range []string{
		`{"index":0,"content":" a","stop":false}`, // llama.cpp's /completions
		`{"choices":[{"index":0,"message":{"content":" a"}}]}`,
		`{"choices":[{"index":0,"text":" a"},{"index":1,"text":" b"}]}`,
	} {
		next, err := received(t, textPath, `,"max_tokens":9,"temperature":0`, "data: "+event+"\n\n").Next()
		if err == nil {
			t.Errorf("after %s: resumed with %s", event, next)
		}
	}
}

func TestFeed_ServerFaults(t *testing.T) {
	const tgi = `data: {"error":{"message":%q,"http_status_code":422}}` + "\n\n"
	for event, lost := range map[string]bool{
		fmt.Sprintf(tgi, "Request failed during generation: Server error: transport error"): true,
		fmt.Sprintf(tgi, "Incomplete generation stream"):                                    true,
		fmt.Sprintf(tgi, "Input validation error: `inputs` cannot be empty"):                false,
		piece("", `"error"`): true,
	} {
		got, err := feed(received(t, chatPath, "", pieces(" a")), event, 50)
		if errors.Is(err, ErrGivenUp) != lost || (got == "") != lost {
			t.Errorf("%s: %v after %q", event, err, got)
		}
	}
}

func TestFeed_BadContinuation(t *testing.T) {
	first := pieces("Once", " upon", " a")
	for name, later := range map[string]string{
		"starts over":         first + piece(" time", `"stop"`),
		"echoes the prefix":   piece("Once upon a time", `"stop"`),
		"reasons":             `data: {"choices":[{"delta":{"reasoning":" time"},"finish_reason":"stop"}]}` + "\n\n",
		"has no finish":       pieces(" time"),
		"has an unknown fail": "error: {\"code\":500}\n\n",
	} {
		s := received(t, chatPath, "", first)
		if _, err := s.Next(); err != nil {
			t.Fatal(err)
		}
		if got, err := feed(s, later+done, 50); err == nil || s.Whole() || strings.Contains(got, done) {
			t.Errorf("a server that %s: %v after %q", name, err, got)
		}
	}
}

// A replay that is only needed for the usage must not add text after the finish_reason.
func TestFeed_LongerReplay(t *testing.T) {
	s := received(t, chatPath, `,"temperature":0,"stream_options":{"include_usage":true}`, piece(" a", `"stop"`))
	if _, err := s.Next(); err != nil {
		t.Fatal(err)
	}
	if got, err := feed(s, pieces(" a", " b"), 50); !errors.Is(err, ErrDiffers) || got != "" {
		t.Errorf("%v after %q", err, got)
	}
}

func TestFeed_UsageOfContinuation(t *testing.T) {
	const usage = `data: {"choices":[],"usage":{"completion_tokens":%d,"prompt_tokens":%d,"total_tokens":13}}` + "\n\n"
	s := received(t, chatPath, "", pieces(" a", " b"))
	if _, err := s.Next(); err != nil {
		t.Fatal(err)
	}
	last := piece(" c", `"stop"`)
	if got, err := feed(s, last+fmt.Sprintf(usage, 1, 12), 50); err != nil || got != last+fmt.Sprintf(usage, 3, 10) {
		t.Errorf("%v after %q", err, got)
	}
}
