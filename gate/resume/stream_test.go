// SPDX-License-Identifier: Apache-2.0

package resume

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/tidwall/gjson"
)

// style is how a server writes its stream.
type style struct {
	name string
	// together is how many tokens come in one event.
	together int
	// newline ends lines; ping is a comment between events.
	newline, ping string
	// last: the reason of the end comes with the last tokens.
	last bool
	// think are the first tokens that are reasoning, tool those from which on it calls a tool; 0:
	// it calls none.
	think, tool int
}

var styles = []style{
	{name: "vllm", together: 1, newline: "\n"},
	{name: "several tokens at a time", together: 3, newline: "\n", last: true},
	{name: "carriage returns and pings", together: 2, newline: "\r\n", ping: ": ping\r\n\r\n"},
	{name: "reasoning", together: 1, newline: "\n", think: 4},
	{name: "a tool call", together: 1, newline: "\n", tool: 6},
	{name: "a tool call, several tokens at a time", together: 3, newline: "\n", tool: 6, last: true},
}

var tokens = []string{
	"The", " “river”", "\n", "\n", " is", " quiet", " 東京", " \\o/", " <b>", " and", " still", ".\n\n", "It", " ends",
	".",
}

// answer is a whole stream, the run's own id and time in each event.
func (s style) answer(run int, chat bool, words []string) string {
	var b strings.Builder
	event := func(choices, more string) {
		name := map[bool]string{true: "chat.completion.chunk", false: "text_completion"}[chat]
		fmt.Fprintf(
			&b,
			`data: {"id":"cmpl-%d","object":%q,"created": %d,"model":"m","choices":[%s]%s}`+s.newline+s.newline+s.ping,
			run, name, 1000+run, choices, more,
		)
	}
	if chat {
		event(`{"index":0,"delta":{"role":"assistant","content":""},"finish_reason":null}`, "")
	}
	for at := 0; at < len(words); at += s.together {
		end, reason := min(at+s.together, len(words)), "null"
		if s.last && end == len(words) {
			reason = `"stop"`
		}
		text := string(gjson.AppendJSONString(nil, strings.Join(words[at:end], "")))
		switch {
		case !chat:
			event(`{"index":0,"text":`+text+`,"finish_reason":`+reason+`}`, "")
		case s.tool > 0 && at >= s.tool:
			head := ""
			if at-s.together < s.tool {
				head = fmt.Sprintf(`"id":"call-%d","type":"function",`, run)
				text = `"find","arguments":` + text
			} else {
				text = `null,"arguments":` + text
			}
			event(
				`{"index":0,"delta":{"tool_calls":[{"index":0,`+head+`"function":{"name":`+text+
					`}}]},"finish_reason":`+reason+`}`,
				"",
			)
		case at < s.think:
			event(`{"index":0,"delta":{"reasoning_content":`+text+`},"finish_reason":`+reason+`}`, "")
		default:
			event(`{"index":0,"delta":{"content":`+text+`},"finish_reason":`+reason+`}`, "")
		}
	}
	if !s.last {
		empty := map[bool]string{true: `"delta":{}`, false: `"text":""`}[chat]
		event(`{"index":0,`+empty+`,"finish_reason":"stop"}`, "")
	}
	event("", `,"usage":{"completion_tokens":15}`)
	b.WriteString("data: [DONE]" + s.newline + s.newline)
	return b.String()
}

// told is what a client has understood of a stream.
type told struct {
	text, thought      string
	id, name, args     string
	names              map[string]bool
	ends, costs, dones int
}

func understand(t *testing.T, stream string) told {
	t.Helper()
	got := told{names: map[string]bool{}}
	for line := range strings.Lines(stream) {
		data, ok := strings.CutPrefix(strings.TrimSpace(line), "data: ")
		switch {
		case !ok:
			continue
		case data == "[DONE]":
			got.dones++
			continue
		case !gjson.Valid(data):
			t.Fatalf("not JSON: %q", data)
		}
		c := gjson.Parse(data)
		got.names[c.Get("id").Raw+c.Get("created").Raw] = true
		got.text += c.Get("choices.0.delta.content").Str + c.Get("choices.0.text").Str
		got.thought += c.Get("choices.0.delta.reasoning_content").Str
		call := c.Get("choices.0.delta.tool_calls.0")
		got.id += call.Get("id").Str
		got.name += call.Get("function.name").Str
		got.args += call.Get("function.arguments").Str
		if c.Get("choices.0.finish_reason").Type == gjson.String {
			got.ends++
		}
		if c.Get("usage").Exists() {
			got.costs++
		}
	}
	return got
}

func (a told) equal(b told) bool {
	return a.text == b.text &&
		a.thought == b.thought &&
		a.name == b.name &&
		a.args == b.args &&
		len(a.id) == len(b.id) &&
		len(a.names) == 1 &&
		a.ends == 1 &&
		a.costs == 1 &&
		a.dones == 1
}

// feed gives a stream to s in parts of some size and returns what the client gets.
func feed(s *Stream, stream string, size int) (string, error) {
	var out bytes.Buffer
	for len(stream) > 0 {
		n := min(size, len(stream))
		got, err := s.Feed([]byte(stream[:n]))
		out.Write(got)
		if err != nil {
			return out.String(), err
		}
		stream = stream[n:]
	}
	return out.String(), nil
}

const (
	chatRequest = `{"messages":[{"role":"user","content":"hello"}],"temperature":0,"max_tokens":50,"stream":true,"stream_options":{"include_usage":true}}`
	textRequest = `{"prompt":"hello","temperature":0,"max_tokens":50,"stream":true,"stream_options":{"include_usage":true}}`
)

func start(t *testing.T, mode Mode, chat bool) *Stream {
	t.Helper()
	path, body := "/v1/completions", textRequest
	if chat {
		path, body = "/v1/chat/completions", chatRequest
	}
	s, err := New(mode, path, []byte(body))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// A stream that is cut after any byte, and made again in any style, is the one that the client
// would have got.
func TestSame_CutAnywhere(t *testing.T) {
	for _, first := range styles {
		for _, later := range styles {
			if first.think != later.think || (first.tool > 0) != (later.tool > 0) {
				continue
			}
			for _, chat := range []bool{true, false} {
				if first.think+first.tool > 0 && !chat {
					continue
				}
				whole, again := first.answer(1, chat, tokens), later.answer(2, chat, tokens)
				want := understand(t, whole)
				step := 5
				if first.name != later.name {
					step = 29
				}
				for cut := 0; cut < len(whole); cut += step {
					s := start(t, Same, chat)
					got, err := feed(s, whole[:cut], 1+cut%50)
					if err != nil {
						t.Fatal(err)
					}
					if !strings.HasPrefix(whole, got) {
						t.Fatalf("the first server's words were changed: %q", got)
					}
					like := whole
					if got == "" {
						like = again // nobody knows of the first one
					}
					if rest, whole := s.Rest(); whole {
						got += string(rest)
					} else {
						next, err := s.Next()
						if err != nil || string(next) != string(s.asked.body) {
							t.Fatalf("%s: %v", next, err)
						}
						more, err := feed(s, again, 1+cut%97)
						if err != nil || !s.Whole() {
							t.Fatalf("%s, then %s, cut at %d: %v after %q", first.name, later.name, cut, err, got+more)
						}
						got += more
					}
					if first.name == later.name &&
						first.ping == "" &&
						strings.ReplaceAll(got, "call-2", "call-1") != strings.ReplaceAll(like, "call-2", "call-1") {
						t.Fatalf("%s, cut at %d:\n%s\nis not\n%s", first.name, cut, got, like)
					}
					if told := understand(t, got); !told.equal(want) {
						t.Fatalf("%s, then %s, cut at %d: %+v, want %+v", first.name, later.name, cut, told, want)
					}
				}
			}
		}
	}
}

// Another answer never reaches the client, wherever the two part.
func TestSame_Differs(t *testing.T) {
	whole := styles[0].answer(1, true, tokens)
	cut := strings.Index(whole, " still")
	for name, words := range map[string][]string{
		"another word":  append([]string{"A"}, tokens[1:]...),
		"shorter":       tokens[:3],
		"empty":         nil,
		"the last word": append(append([]string{}, tokens[:9]...), " or", " still"),
	} {
		s := start(t, Same, true)
		if _, err := feed(s, whole[:cut], 100); err != nil {
			t.Fatal(err)
		}
		if _, err := s.Next(); err != nil {
			t.Fatal(err)
		}
		if got, err := feed(s, styles[0].answer(2, true, words), 100); !errors.Is(err, ErrDiffers) || got != "" {
			t.Errorf("%s: %v after %q", name, err, got)
		}
	}
}

// The next server gets the text so far, without the space that templates cut, and its rest fits.
func TestAny_GoesOn(t *testing.T) {
	text := strings.Join(tokens, "")
	for _, chat := range []bool{true, false} {
		whole := styles[0].answer(1, chat, tokens)
		want := understand(t, whole)
		for cut := range whole {
			s := start(t, Any, chat)
			got, err := feed(s, whole[:cut], 100)
			if err != nil {
				t.Fatal(err)
			}
			if rest, whole := s.Rest(); whole {
				got += string(rest)
			} else {
				next, err := s.Next()
				if err != nil {
					t.Fatal(err)
				}
				q := gjson.ParseBytes(next)
				has := strings.TrimPrefix(q.Get("prompt").Str, "hello")
				if chat && q.Get("messages.#").Int() == 2 {
					has = q.Get("messages.1.content").Str
					if q.Get("messages.1.role").Str != "assistant" ||
						!q.Get("continue_final_message").Bool() ||
						q.Get("add_generation_prompt").Raw != "false" ||
						strings.TrimSpace(has) != has {
						t.Fatalf("cut at %d: %s", cut, next)
					}
				}
				// The server makes its tokens of the rest of the text.
				var words []string
				made := 0
				for _, token := range tokens {
					made += len(token)
					if made > len(has) {
						words = append(words, token[max(0, len(token)-(made-len(has))):])
					}
				}
				if !strings.HasSuffix(text, strings.Join(words, "")) {
					t.Fatal(words)
				}
				if left := q.Get("max_tokens").Int(); !s.finished && left != int64(50-len(tokens)+len(words)) {
					t.Fatalf("cut at %d: %d tokens are left for %q", cut, left, words)
				}
				more, err := feed(s, styles[0].answer(2, chat, words), 100)
				if err != nil || !s.Whole() {
					t.Fatalf("cut at %d: %v after %q", cut, err, got+more)
				}
				got += more
			}
			if told := understand(t, got); !told.equal(want) {
				t.Fatalf("cut at %d: %+v, want %+v", cut, told, want)
			}
		}
	}
}

// After nothing but space a later server begins anew, and the client does not get that twice.
func TestAny_OnlySpace(t *testing.T) {
	words := append([]string{"\n\n"}, tokens...)
	whole := styles[0].answer(1, true, words)
	s := start(t, Any, true)
	got, err := feed(s, whole[:strings.Index(whole, "The")], 100)
	if err != nil {
		t.Fatal(err)
	}
	if next, err := s.Next(); err != nil || string(next) != chatRequest {
		t.Fatalf("%s: %v", next, err)
	}
	more, err := feed(s, styles[0].answer(2, true, words), 100)
	if err != nil || got+more != whole {
		t.Errorf("%v after %q", err, got+more)
	}
}

func TestNext_Refuses(t *testing.T) {
	event := func(delta string) string { return `data: {"id":"1","choices":[{"index":0,"delta":` + delta + "}]}\n\n" }
	const sampled = `{"messages":[{"role":"user","content":"hello"}],"stream":true}`
	for _, c := range []struct{ name, request, events, why string }{
		{"text", sampled, event(`{"content":"a"}`), ""},
		{"nothing yet", sampled, event(`{"role":"assistant","content":""}`), ""},
		{
			"a tool call",
			sampled,
			event(`{"tool_calls":[{"index":0,"id":"x","function":{"name":"f","arguments":"{"}}]}`),
			"tool_calls",
		},
		{"sound", chatRequest, event(`{"audio":{"id":"x"}}`), "audio"},
		{"reasoning", sampled, event(`{"reasoning_content":"hm"}`), "reasoning_content"},
		{"reasoning that can be made again", chatRequest, event(`{"reasoning_content":"hm"}`), ""},
		{
			"multiple choices",
			chatRequest,
			strings.Replace(event(`{"content":"a"}`), `"index":0`, `"index":1`, 1),
			"multiple choices",
		},
		{"no JSON", chatRequest, "data: hello\n\n", "not JSON"},
		{"an event without an end", chatRequest, "data: {" + strings.Repeat(" ", maxEvent), "too long"},
		{
			"a text without an end",
			sampled,
			strings.Repeat(event(`{"content":"`+strings.Repeat("x", 1<<16)+`"}`), 65),
			"too long",
		},
	} {
		s, err := New(Any, "/v1/chat/completions", []byte(c.request))
		if err != nil {
			t.Fatal(err)
		}
		if got, err := feed(s, c.events, 1<<15); err != nil || got != c.events {
			t.Errorf("%s: %v, %d of %d bytes have reached the client", c.name, err, len(got), len(c.events))
		}
		_, err = s.Next()
		if c.why == "" && err != nil || c.why != "" && (err == nil || !strings.Contains(err.Error(), c.why)) {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

// A server that gives up by itself is as lost as one whose connection broke; one that finds the
// request wrong is not.
func TestFeed_Errors(t *testing.T) {
	for _, c := range []struct {
		event string
		lost  bool
	}{
		{`{"error":{"message":"EngineDeadError","type":"InternalServerError","code":500}}`, true},
		{`{"id":"1","choices":[{"index":0,"delta":{},"finish_reason":"abort"}]}`, true},
		{`{"error":{"message":"too many tokens","type":"BadRequestError","code":400}}`, false},
	} {
		s := start(t, Same, true)
		got, err := feed(s, "data: "+c.event+"\n\n", 1000)
		if lost := errors.Is(err, ErrGivenUp); lost != c.lost || lost != (got == "") || lost == s.Whole() {
			t.Errorf("%s: %v, %q", c.event, err, got)
		}
	}
	s := start(t, Same, true)
	if _, err := s.Next(); err != nil {
		t.Fatal(err)
	}
	got, err := feed(s, "data: "+`{"error":{"message":"too many tokens","code":400}}`+"\n\n", 1000)
	if err == nil || got != "" {
		t.Errorf("a later server that finds the request wrong: %v, %q", err, got)
	}
}

// BenchmarkFeed is what a stream costs while nothing is lost.
func BenchmarkFeed(b *testing.B) {
	events := strings.SplitAfter(styles[0].answer(1, true, tokens), "\n\n")
	s, err := New(Any, chatPath, []byte(chatRequest))
	if err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		if _, err := s.Feed([]byte(events[1+i%len(tokens)])); err != nil {
			b.Fatal(err)
		}
	}
}

// FuzzFeed: whatever a server sends reaches the client unchanged or not at all, and nothing is kept
// without a bound.
func FuzzFeed(f *testing.F) {
	for _, s := range styles {
		f.Add([]byte(s.answer(1, true, tokens)), uint16(300), uint16(7))
	}
	f.Add([]byte("data: {\"choices\":[{\"delta\":{\"content\":\"a\"}}]}\n\n\r\n\ndata:\n\n"), uint16(20), uint16(1))
	f.Fuzz(func(t *testing.T, stream []byte, cut, size uint16) {
		for _, mode := range []Mode{Same, Any} {
			s, err := New(mode, "/v1/chat/completions", []byte(chatRequest))
			if err != nil {
				t.Fatal(err)
			}
			first := stream[:min(int(cut), len(stream))]
			got, err := feed(s, string(first), int(size)+1)
			if !bytes.HasPrefix(first, []byte(got)) {
				t.Fatalf("%q became %q", first, got)
			}
			if err != nil && !errors.Is(err, ErrGivenUp) {
				t.Fatal(err)
			}
			if _, whole := s.Rest(); whole {
				continue
			}
			next, err := s.Next()
			if err == nil && !gjson.ValidBytes(next) {
				t.Fatalf("the next request is %q", next)
			}
			if err == nil {
				_, _ = feed(s, string(stream), int(size)+1) // any end will do
			}
		}
	})
}
