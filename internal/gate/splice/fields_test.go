// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/engine/prefill"
)

var continuesAll = prefill.Support{
	Server:             prefill.LlamaCpp,
	Text:               true,
	Reasoning:          true,
	TextAfterReasoning: true,
	KeepsSpace:         true,
}

const openingChunk = `data: {"choices":[{"index":0,"delta":{"content":"Once upon a time"}}]}` + "\n\n"

func TestRequestFields_NeverTurnStreamingOff(t *testing.T) {
	const toolChunk = `data: {"choices":[{"index":0,"delta":{"tool_calls":[{"index":0,"function":{"name":"f"}}]}}]}` +
		"\n\n"
	// The value is in the reason for which the text is unprotected.
	for fields, unprotected := range map[string]string{
		`"client_note":"hello"`:                "",
		`"backend_sampling":false`:             "",
		`"enable_thinking":true`:               "",
		`"thinking":{"type":"enabled"}`:        "",
		`"reasoning_format":"deepseek"`:        "",
		`"prompt_cache_options":{"ttl":"30m"}`: "",
		`"vllm_xargs":{}`:                      "",
		`"return_hidden_states":false`:         "",
		`"vllm_xargs":{"a":1}`:                 "vllm_xargs",
		`"new_grammar":"a"`:                    "new_grammar",
		`"max_new_tokens":5`:                   "max_new_tokens",
		`"Messages":[]`:                        "Messages",
		`"logprobs":true`:                      "",
		`"n":200`:                              "n is 200",
		`"thinking_budget_tokens":9`:           "",
		`"prompt_logprobs":1`:                  "prompt_logprobs",
	} {
		s := chatStream(","+fields, Policy{Hold: true}, continuesAll)
		if out, err := s.Feed([]byte(openingChunk)); err != nil || !strings.Contains(string(out), "Once upon") {
			t.Errorf("%s: the client got %q, %v", fields, out, err)
		}
		o := s.Obstacle()
		if (o == nil) != (unprotected == "") || o != nil && !strings.Contains(o.Detail, unprotected) {
			t.Errorf("%s: unprotected because of %v, want %q", fields, o, unprotected)
		}
		if out, _ := s.Feed([]byte(toolChunk)); len(out) > 0 {
			t.Errorf("%s: the client got half a tool call: %s", fields, out)
		}
		if body, err := s.Next(noEndpoints); unprotected == "" && !strings.Contains(string(body), fields) {
			t.Errorf("%s: the continuation is %s, %v", fields, body, err)
		}
	}
}

func TestRequestFields_GrammarsStayBuffered(t *testing.T) {
	for _, fields := range []string{
		`"grammar":"root ::= x"`,
		`"tool_choice":"required"`,
		`"response_format":{"type":"json_object"},"prompt_logprobs":1`,
	} {
		out, err := chatStream(","+fields, Policy{Hold: true}, continuesAll).Feed([]byte(openingChunk))
		if len(out) > 0 || err != nil {
			t.Errorf("%s: the client got %q, %v", fields, out, err)
		}
	}
}

func TestRequestFields_UnknownOnesAreProbed(t *testing.T) {
	s := chatStream(`,"new_turn":true,"trace":"1"`, Policy{Hold: true}, continuesAll)
	if got := s.ProbeFields(); !strings.Contains(got, `"new_turn":true`) || strings.Contains(got, "trace") {
		t.Errorf("the probe has the fields %s", got)
	}
	if _, err := s.Feed([]byte(openingChunk)); err != nil {
		t.Fatal(err)
	}
	if got := s.ProbeFields(); !strings.Contains(got, `"trace":"1"`) {
		t.Errorf("the probe of the next server has the fields %s", got)
	}
}

// Only a server that cannot render prompts is suspected of starting over.
func TestRepeatingModelIsContinued(t *testing.T) {
	for name, s := range map[string]*Stream{
		"verified": chatStream(`,"new_turn":true`, Policy{}, continuesAll),
		"repeated": chatStream("", Policy{Trust: true}, prefill.Support{}),
	} {
		must(s.Feed([]byte(openingChunk)))
		if name == "repeated" {
			must(s.Feed([]byte(openingChunk)))
		}
		must(s.Next(noEndpoints))
		if out, err := s.Feed([]byte(openingChunk)); err != nil || string(out) != openingChunk {
			t.Errorf("%s: the client got %q, %v", name, out, err)
		}
	}
}

func TestTrust_NoWordOfARestartReachesTheClient(t *testing.T) {
	for last, want := range map[string]string{
		" a time": "",
		" A Time": "",
		" a hill": textChunk("Once") + textChunk(" upon") + textChunk(" a hill"),
	} {
		s := chatStream("", Policy{Trust: true}, prefill.Support{})
		must(s.Feed([]byte(openingChunk)))
		must(s.Next(noEndpoints))
		got, err := s.Feed([]byte(textChunk("Once") + textChunk(" upon") + textChunk(last)))
		if string(got) != want || (err != nil) != (want == "") {
			t.Errorf("Once upon%s: the client got %q, %v", last, got, err)
		}
	}
}
