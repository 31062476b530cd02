// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/internal/servers/prefill"
	"github.com/hastate/hastate/internal/testutil/exhaustive"
	"github.com/hastate/hastate/internal/testutil/wait"
)

type scenario struct {
	name, path, body string
	// mayFail is the cause with which a stream may fail unless output is held back.
	mayFail string
}

func scenarios(server string) (all []scenario) {
	const (
		schema   = `{"type":"object","properties":{"words":{"type":"string"}},"required":["words"]}`
		function = `"name":"record","parameters":` + schema
		messages = `"messages":[{"role":"user","content":"PROMPT"}]`
		chatTool = `{"type":"function","function":{` + function + `}}`
	)
	unverified := map[string]string{"ollama": dialect.CauseServer}[server]
	for _, api := range []struct{ only, path, input, limit, tool string }{
		{"", "/v1/chat/completions", messages + `,"stream_options":{"include_usage":true}`, `"max_tokens":N`, chatTool},
		{"", "/v1/messages", messages, `"max_tokens":N`, `{"name":"record","input_schema":` + schema + `}`},
		{"", "/v1/responses", `"input":"PROMPT"`, `"max_output_tokens":N`, `{"type":"function",` + function + `}`},
		{"ollama", "/api/chat", messages, `"options":{"num_predict":N}`, chatTool},
		{"ollama", "/api/generate", `"prompt":"PROMPT"`, `"options":{"num_predict":N}`, ""},
		{"llamacpp", "/v1/completions", `"prompt":"PROMPT","stream_options":{"include_usage":true}`, `"max_tokens":N`, ""},
		{"llamacpp", "/completion", `"prompt":"PROMPT"`, `"n_predict":N`, ""},
	} {
		add := func(prompt, limit, more, mayFail string) {
			if api.only == "" || api.only == server {
				fields := strings.NewReplacer("PROMPT", prompt, "N", limit).Replace(api.input + "," + api.limit)
				all = append(all, scenario{prompt, api.path, `{"model":"m","stream":true,` + fields + more + "}", mayFail})
			}
		}
		add("text", "99", "", "")
		add("limited", "5", "", "")
		if api.tool != "" {
			add("#reason.", "99", "", unverified)
			add("#explain.", "99", `,"tools":[`+api.tool+`]`, dialect.CauseTool)
		}
		if api.path == "/v1/chat/completions" {
			add("#json.", "99", `,"response_format":{"type":"json_object"}`, unverified)
			add("unknown field", "99", `,"future_option":1`, dialect.CauseRequest)
		}
	}
	return all
}

// relay feeds a stream in random pieces.
func relay(s *Stream, random *rand.Rand, stream []byte, clean bool) (out []byte, whole bool, err error) {
	for len(stream) > 0 {
		n := min(len(stream), 1+random.IntN(700))
		events, err := s.Feed(stream[:n])
		if out, stream = append(out, events...), stream[n:]; err != nil {
			return out, false, err
		}
	}
	rest, whole := s.End(clean)
	return append(out, rest...), whole, nil
}

// A real stream that is cut anywhere, and resumed by the real server, is whole or fails explicitly.
func TestCutAnywhere(t *testing.T) {
	for server := range recordFrom {
		post := recorded(t, server)
		for _, c := range scenarios(server) {
			for _, policy := range []Policy{{}, {Hold: true}} {
				t.Run(fmt.Sprint(server, c.path, " ", c.name, " hold ", policy.Hold), func(t *testing.T) { cutAnywhere(t, post, c, policy) })
			}
		}
	}
}

func cutAnywhere(t *testing.T, post prefill.Post, c scenario, policy Policy) {
	t.Helper()
	random := rand.New(rand.NewPCG(1, 2))
	request := dialect.Lookup(http.MethodPost, c.path).Dialect.Parse([]byte(c.body))
	support := must(prefill.Probe(post, cmp.Or(request.ProbeFields, "{}")))
	_, original, _ := post(c.path, request.Body)
	want := assemble(string(original))
	if len(want.problems) > 0 || !strings.Contains(want.text, "5") {
		t.Fatalf("the recording is %s", want.summary())
	}
	checked := map[string]bool{}
	for cut := range len(original) + 1 {
		if !exhaustive.Enabled() && cut < len(original) && !bytes.Contains(original[max(cut-1, 0):cut+1], []byte("\n")) && random.IntN(200) > 0 {
			continue
		}
		s := New(request, policy)
		s.SetSupport(support)
		got, whole, err := relay(s, random, original[:cut], cut%2 == 0)
		if err != nil || (!whole || cut == len(original)) && !bytes.HasPrefix(original, got) {
			t.Fatalf("cut at %d: the first server's stream became %s, %v", cut, got, err)
		}
		if !whole {
			next, err := s.Next(post)
			if o, ok := errors.AsType[*dialect.Obstacle](err); ok && !policy.Hold && o.Cause == c.mayFail {
				continue
			} else if err != nil {
				t.Fatalf("cut at %d: %v", cut, err)
			}
			_, rest, _ := post(c.path, next)
			rest, whole, err = relay(s, random, rest, true)
			if got = append(got, rest...); err != nil || !whole {
				t.Fatalf("cut at %d: %v after\n%s", cut, err, got)
			}
		}
		if s.Uncounted() {
			_, counted, _ := post(c.path, request.CountRequest())
			if n := assemble(string(counted)).outputTokens; n != 1 {
				t.Fatalf("counting the input generated %d tokens", n)
			}
			got = append(got, s.Close(counted)...)
		}
		if checked[string(got)] {
			continue
		}
		checked[string(got)] = true
		// Tags and the end of the text are tokens without a delta.
		result := assemble(string(got))
		if extra := result.inputTokens - want.inputTokens; extra < 0 || extra > 3 || extra > 0 && !s.continued {
			t.Fatalf("cut at %d: %d input tokens, want %d\n%s", cut, result.inputTokens, want.inputTokens, got)
		}
		surplus := int64(0)
		if s.Uncounted() && s.delivered.tool && s.delivered.ollama {
			surplus = want.outputTokens / 5 // the call's tokens are estimated from its length
		}
		if missing := want.outputTokens - result.outputTokens; result.summary() != want.summary() || missing < -surplus || missing > 3 {
			t.Fatalf("cut at %d: %d tokens are missing in\n%s, want\n%s\n%s", cut, missing, result.summary(), want.summary(), got)
		}
	}
}

func chatStream(fields string, policy Policy, support prefill.Support) *Stream {
	s := New(dialect.Chat.Parse([]byte(`{"messages":[]`+fields+`}`)), policy)
	s.SetSupport(support)
	return s
}

func textChunk(text string) string {
	return fmt.Sprintf(`data: {"choices":[{"delta":{"content":%q}}]}`+"\n\n", text)
}

const (
	toolChunk = `data: {"choices":[{"delta":{"tool_calls":[{"index":0,"function":{"arguments":"x"}}]}}]}` + "\n\n"
	stopChunk = `data: {"choices":[{"delta":{},"finish_reason":"stop"}]}` + "\n\n"
)

func TestWrongContinuationFails(t *testing.T) {
	for _, c := range []struct {
		fields, first, second, want string
		hold                        bool
	}{
		{"", textChunk("# start\n"), textChunk(" here"), "different response", false},
		{`,"response_format":{"type":"json_object"}`, textChunk(`{"a":`), textChunk(`{"a":1}`), "JSON", false},
		{"", textChunk("Saving.") + toolChunk, textChunk(" Done."), "tool call", true},
	} {
		s := chatStream(c.fields, Policy{Hold: c.hold}, prefill.Support{Server: prefill.LlamaCpp, Text: true})
		must(s.Feed([]byte(c.first)))
		must(s.Next(nil))
		if got, err := s.Feed([]byte(c.second + stopChunk)); err == nil || !strings.Contains(err.Error(), c.want) || bytes.Contains(got, []byte(stopChunk)) {
			t.Errorf("%v after %s, want an error about %s", err, got, c.want)
		}
	}
}

func TestContinuationKeepsTrailingSpace(t *testing.T) {
	s := chatStream("", Policy{}, prefill.Support{Server: prefill.VLLM, Text: true, KeepsSpace: true})
	must(s.Feed([]byte(textChunk("# start\n\n"))))
	if got := gjson.GetBytes(must(s.Next(nil)), "messages.0.content").Str; got != "# start\n\n" {
		t.Errorf("the next server continues %q", got)
	}
}

func TestHoldLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for delay, more := range map[time.Duration]string{maxHold + 1: toolChunk, 0: strings.Repeat(textChunk(strings.Repeat("x", maxKept/16)), 16)} {
			s := chatStream("", Policy{Hold: true}, prefill.Support{})
			if got := must(s.Feed([]byte(toolChunk))); len(got) > 0 || s.Obstacle() != nil {
				t.Fatalf("%s was not held", got)
			}
			wait.Elapse(delay)
			if got := must(s.Feed([]byte(more))); string(got) != toolChunk+more || s.Obstacle().Cause != dialect.CauseLimit || s.Kept() != 0 {
				t.Errorf("after %v: delivered %d bytes, kept %d, obstacle %v", delay, len(got), s.Kept(), s.Obstacle())
			}
		}
	})
}

// FuzzStream runs every dialect's request parser, decoder and writer on arbitrary input.
func FuzzStream(f *testing.F) {
	for server := range recordFrom {
		post := recorded(f, server)
		for _, c := range scenarios(server) {
			_, stream, _ := post(c.path, []byte(c.body))
			f.Add(c.path, []byte(c.body), stream[:len(stream)/2], stream, c.mayFail != "")
		}
	}
	f.Fuzz(func(t *testing.T, path string, body, first, second []byte, hold bool) {
		d, random := cmp.Or(dialect.Lookup(http.MethodPost, path).Dialect, dialect.Chat), rand.New(rand.NewPCG(1, 2))
		s := New(d.Parse(body), Policy{Hold: hold})
		s.SetSupport(prefill.Support{Server: prefill.LlamaCpp, Text: true, Reasoning: true, TextAfterReasoning: true})
		for _, stream := range [][]byte{first, second, second} {
			if _, whole, err := relay(s, random, stream, hold); whole || err != nil {
				if s.Uncounted() {
					s.Close(second)
				}
				return
			}
			next, err := s.Next(nil)
			if err != nil {
				return
			} else if gjson.ValidBytes(body) && !gjson.ValidBytes(next) {
				t.Fatalf("the next request is %s", next)
			}
		}
	})
}
