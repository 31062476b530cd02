// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/testutil/exhaustive"
	"github.com/hastate/hastate/internal/testutil/wait"
)

type scenario struct {
	name, path, body string
	// mayFail is the cause with which a stream may fail unless output is held back.
	mayFail string
	// continuesReasoning is set if reasoning must neither fail nor start over.
	continuesReasoning bool
}

func scenarios(server string) (all []scenario) {
	const (
		schema   = `{"type":"object","properties":{"words":{"type":"string"}},"required":["words"]}`
		function = `"name":"record","parameters":` + schema
		messages = `"messages":[{"role":"user","content":"PROMPT"}]`
		chatTool = `{"type":"function","function":{` + function + `}}`
	)
	if server == "vllm" || server == "sglang" {
		return detourScenarios(server)
	}
	unverified := map[string]string{"ollama": dialect.CauseServer}[server]
	for _, api := range []struct{ only, path, input, limit, tool string }{
		{"", "/v1/chat/completions", messages + `,"stream_options":{"include_usage":true}`, `"max_tokens":N`, chatTool},
		{"", "/v1/messages", messages, `"max_tokens":N`, `{"name":"record","input_schema":` + schema + `}`},
		{"", "/v1/responses", `"input":"PROMPT"`, `"max_output_tokens":N`, `{"type":"function",` + function + `}`},
		{"ollama", "/api/chat", messages, `"options":{"num_predict":N}`, chatTool},
		{"ollama", "/api/generate", `"prompt":"PROMPT"`, `"options":{"num_predict":N}`, ""},
		{
			"llamacpp",
			"/v1/completions",
			`"prompt":"PROMPT","stream_options":{"include_usage":true}`,
			`"max_tokens":N`,
			"",
		},
		{"llamacpp", "/completion", `"prompt":"PROMPT"`, `"n_predict":N`, ""},
	} {
		add := func(prompt, limit, more, mayFail string) {
			if api.only == "" || api.only == server {
				fields := strings.NewReplacer("PROMPT", prompt, "N", limit).Replace(api.input + "," + api.limit)
				all = append(all, scenario{
					prompt,
					api.path,
					`{"model":"m","stream":true,` + fields + more + "}",
					mayFail,
					false,
				})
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
			add("text", "99", unknownField, "")
		}
	}
	return all
}

// relay feeds a stream in random pieces, and adds keep-alives between them if asked to.
func relay(s *Stream, random *rand.Rand, stream []byte, clean, keepAlives bool) (out []byte, whole bool, err error) {
	splitter := dialect.EventSplitter{End: s.request.EventEnd}
	for len(stream) > 0 && err == nil {
		n := min(len(stream), 1+random.IntN(700))
		var events []byte
		events, err = s.feed(&splitter, stream[:n])
		out, stream = append(out, events...), stream[n:]
		if keepAlives && !s.sentLastEvent && random.IntN(3) == 0 {
			out = append(out, s.KeepAlive()...)
		}
	}
	if err != nil && !errors.Is(err, ErrNextStep) {
		return out, false, err
	}
	rest, whole := s.End(splitter.Rest, clean && err == nil)
	if whole {
		err = nil
	}
	return append(out, rest...), whole, err
}

// A real stream that is cut anywhere, and resumed by the real server, is whole or fails explicitly.
func TestCutAnywhere(t *testing.T) {
	for server := range recordFrom {
		t.Run(server, func(t *testing.T) {
			post := recorded(t, server)
			for _, c := range scenarios(server) {
				t.Run(c.path+" "+c.name, func(t *testing.T) {
					t.Parallel()
					t.Run("auto", func(t *testing.T) { cutAnywhere(t, post, c, Policy{}, false) })
					t.Run("always", func(t *testing.T) { cutAnywhere(t, post, c, Policy{Hold: true}, false) })
					t.Run("keep-alives", func(t *testing.T) { cutAnywhere(t, post, c, Policy{Hold: true}, true) })
				})
			}
		})
	}
}

// resume returns the rest of a stream that has lost its server.
func resume(s *Stream, post prefill.Post, path string, random *rand.Rand, keepAlives bool) (out []byte, err error) {
	for range 2 {
		next, err := s.Next(post)
		if err != nil {
			return out, err
		}
		_, stream, _ := post(cmp.Or(s.Path(), path), next)
		events, whole, err := relay(s, random, stream, true, keepAlives)
		out = append(out, events...)
		if whole {
			return out, nil
		}
		if !errors.Is(err, ErrNextStep) {
			return out, cmp.Or(err, fmt.Errorf("the next server responds to %s with %s", next, stream))
		}
	}
	return out, errors.New("too many steps")
}

// checkLive requires the client to have the reasoning that the server has sent, and text that can
// be continued.
func checkLive(t *testing.T, c scenario, sent, got []byte) {
	t.Helper()
	end := bytes.LastIndex(sent, []byte("\n\n"))
	if strings.HasPrefix(c.path, "/api/") {
		end = bytes.LastIndexByte(sent, '\n')
	}
	server, client := assemble(string(sent[:end+1])), assemble(string(got))
	if server.text == "" && trimTrailingSpace(client.reasoning) != trimTrailingSpace(server.reasoning) ||
		c.mayFail == "" && trimTrailingSpace(client.text) != trimTrailingSpace(server.text) {
		t.Fatalf("the client has %s of %s", client.summary(), server.summary())
	}
}

// cuts yields the places at which a stream is cut and resumed. It also feeds the stream to s, and
// cuts it at every byte: a place inside a line is yielded only if that has an effect.
func cuts(s *Stream, stream []byte, c scenario, random *rand.Rand) iter.Seq[int] {
	lineOdds, splitter := 1, dialect.EventSplitter{End: s.request.EventEnd}
	if c.continuesReasoning { // these streams are long
		lineOdds = exhaustive.Pick(1+bytes.Count(stream, []byte("\n"))/6, 1)
	}
	return func(yield func(int) bool) {
		for cut := range len(stream) {
			odds := lineOdds
			if !bytes.Contains(stream[max(cut-1, 0):cut+1], []byte("\n")) {
				odds = exhaustive.Pick(200, 1)
				if !s.Finished() && !s.atLimit() {
					if events, whole := s.End(bytes.Clone(splitter.Rest), cut%2 == 0); len(events) == 0 && !whole {
						odds = 0
					}
				}
			}
			if odds > 0 && random.IntN(odds) == 0 && !yield(cut) {
				return
			}
			must(s.feed(&splitter, stream[cut:cut+1]))
		}
		yield(len(stream))
	}
}

func cutAnywhere(t *testing.T, post prefill.Post, c scenario, policy Policy, keepAlives bool) {
	t.Helper()
	random := rand.New(rand.NewPCG(1, 2))
	request := dialect.Lookup(http.MethodPost, c.path).Dialect.Parse([]byte(c.body))
	support := must(prefill.Probe(post, cmp.Or(request.ProbeFields, "{}")))
	_, original, _ := post(c.path, request.Body)
	want := assemble(string(original))
	if len(want.problems) > 0 || len(want.reasoning+want.text) < 5 {
		t.Fatalf("the recording is %s\n%.500s", want.summary(), original)
	}
	checked := map[string]bool{}
	for cut := range cuts(New(request, policy), original, c, random) {
		if keepAlives && random.IntN(3) > 0 {
			continue
		}
		s := New(request, policy)
		s.SetSupport(support)
		got, whole, err := relay(s, random, original[:cut], cut%2 == 0, keepAlives)
		if err != nil || !keepAlives && (!whole || cut == len(original)) && !bytes.HasPrefix(original, got) {
			t.Fatalf("cut at %d: the first server's stream became %s, %v", cut, got, err)
		}
		if !whole {
			checkLive(t, c, original[:cut], got)
			rest, err := resume(s, post, c.path, random, keepAlives)
			o, ok := errors.AsType[*dialect.Obstacle](err)
			if ok &&
				!policy.Hold &&
				o.Cause == c.mayFail &&
				(!c.continuesReasoning || s.delivered.hasText || s.delivered.hasTool) {
				continue
			}
			got = append(got, rest...)
			if err != nil {
				t.Fatalf("cut at %d: %v after\n%s", cut, err, got)
			} else if c.continuesReasoning &&
				s.delivered.hasReasoning &&
				s.server.resumes &&
				!s.continued &&
				!s.server.onlyCounts {
				t.Fatalf("cut at %d: the response started over", cut)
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
		if s.Uncounted() && s.delivered.hasTool && s.delivered.fromOllama {
			surplus = want.outputTokens / 5 // the call's tokens are estimated from its length
		}
		deficit := int64(3)
		if support.Close != "" && s.continued {
			result.alignSpace(want)
			surplus = 2 // the template's white space after the closing tag
		}
		if c.continuesReasoning && s.Uncounted() && s.outputEnded {
			deficit = want.outputTokens - 1 // only the usage was lost, and these servers' events may have many tokens
		}
		missing := want.outputTokens - result.outputTokens
		if result.summary() != want.summary() || missing < -surplus || missing > deficit {
			t.Fatalf("cut at %d: %d tokens are missing in\n%s, want\n%s\n%s",
				cut, missing, result.summary(), want.summary(), got)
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
		{"", textChunk("# start\n") + textChunk("there\n"), textChunk(" here"), "different response", false},
		{`,"stop":"ab"`, strings.Repeat(textChunk("a"), maxTail+1), textChunk("b"), "stop string", false},
		{`,"response_format":{"type":"json_object"}`, textChunk(`{"a":`), textChunk(`{"a":1}`), "JSON", false},
		{"", textChunk("Saving.") + toolChunk, textChunk(" Done."), "tool call", true},
	} {
		s := chatStream(c.fields, Policy{Hold: c.hold}, prefill.Support{Server: prefill.LlamaCpp, Text: true})
		must(s.Feed([]byte(c.first)))
		must(s.Next(noEndpoints))
		got, err := s.Feed([]byte(c.second + stopChunk))
		if err == nil || !strings.Contains(err.Error(), c.want) || bytes.Contains(got, []byte(stopChunk)) {
			t.Errorf("%v after %s, want an error about %s", err, got, c.want)
		}
	}
}

func TestContinuationKeepsTrailingSpace(t *testing.T) {
	s := chatStream("", Policy{}, prefill.Support{Server: prefill.VLLM, Text: true, KeepsSpace: true})
	must(s.Feed([]byte(textChunk("# start\n"))))
	if got := gjson.GetBytes(must(s.Next(noEndpoints)), "messages.0.content").Str; got != "# start\n" {
		t.Errorf("the next server continues %q", got)
	}
}

// Output is buffered for any time, but not to any size.
func TestHoldLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := chatStream("", Policy{Hold: true}, prefill.Support{})
		for range 2 {
			if got := must(s.Feed([]byte(toolChunk))); len(got) > 0 || s.Obstacle() != nil {
				t.Fatalf("%s was not held", got)
			}
			wait.Elapse(time.Hour)
		}
		more := strings.Repeat(textChunk(strings.Repeat("x", maxKept/16)), 16)
		got := must(s.Feed([]byte(more)))
		if string(got) != toolChunk+toolChunk+more || s.Obstacle().Cause != dialect.CauseLimit || s.Kept() != 0 {
			t.Errorf("delivered %d bytes, kept %d, obstacle %v", len(got), s.Kept(), s.Obstacle())
		}
	})
}

// Many streams may release their output at once, at a gate with little memory.
func TestHeldOutputIsCopiedOnce(t *testing.T) {
	s := chatStream("", Policy{Hold: true}, prefill.Support{})
	must(s.Feed([]byte(toolChunk + strings.Repeat(textChunk(strings.Repeat("x", 1000)), 1000))))

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	held := must(s.PassThrough())
	runtime.ReadMemStats(&after)
	if used := after.TotalAlloc - before.TotalAlloc; len(held) < 1e6 || used > uint64(3*len(held)) {
		t.Errorf("allocated %d bytes to deliver %d", used, len(held))
	}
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
		server := []prefill.Server{prefill.LlamaCpp, prefill.VLLM, prefill.SGLang}[len(second)%3]
		s.SetSupport(prefill.Support{
			Server:             server,
			Text:               true,
			Reasoning:          true,
			TextAfterReasoning: true,
			Open:               "<t>",
			Close:              "</t>",
		})
		for _, stream := range [][]byte{first, second, second} {
			_, whole, err := relay(s, random, stream, hold, hold)
			if whole || err != nil && !errors.Is(err, ErrNextStep) {
				if s.Uncounted() {
					s.Close(second)
				}
				return
			}
			next, err := s.Next(tokenizer(1))
			if err != nil {
				return
			}
			if gjson.ValidBytes(body) && !gjson.ValidBytes(next) {
				t.Fatalf("the next request is %s", next)
			}
		}
	})
}
