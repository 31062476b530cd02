// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/resume"
)

const (
	// limit is the length of a response, and compared how many tokens follow a cut at least.
	limit, compared = 24, 3
	system          = "Be brief."
	neverSaid       = "\nObservation:"
)

// texts are conversations in which the user and the model take turns. The model is too small to
// write some kinds of text without an example.
var texts = []struct {
	name  string
	turns []string
}{
	{"prose", []string{"Explain photosynthesis in chloroplasts."}},
	{"letter", []string{"Write a short email to Tom asking for a day off."}},
	{"code", []string{"Code?", "def f(x):\n    if x:\n        return 1\n\n    return 20\n", "Code?"}},
	{"table", []string{"Table?", "| a  | b |\n|----|---|\n| 12 | é |\n\nEnd", "Table?"}},
	{"emoji", []string{"Again?", "Hi 🦙 and 😀😀, bye 🎉 now 👍", "Again?"}},
	{"Chinese", []string{"你好?", "你好，世界。今天天气很好，我们去公园。", "你好?"}},
}

// api is a way to ask for a response.
type api struct {
	path string
	// servers have it, or all do if it is empty.
	servers string
	// input, limit and stop name the fields. Ollama's own APIs have the last two in their options.
	input, limit, stop string
}

var apis = []api{
	{"/v1/chat/completions", "", "messages", "max_tokens", "stop"},
	{"/v1/completions", "llamacpp vllm sglang", "prompt", "max_tokens", "stop"},
	{"/v1/messages", "", "messages", "max_tokens", "stop_sequences"},
	{"/v1/responses", "", "input", "max_output_tokens", ""},
	{"/completion", llamaCpp, "prompt", "n_predict", "stop"},
	{"/api/chat", ollama, "messages", "num_predict", "stop"},
	{"/api/generate", ollama, "prompt", "num_predict", "stop"},
}

// scene is an undisturbed response.
type scene struct {
	server
	api
	// prompt is the rendered conversation, and body the request.
	prompt, body string
	original     response
	answer
	// written are the tokens of the prompt, followed by those that the model wrote.
	written      []int64
	promptTokens int
}

func ids(list gjson.Result) (ids []int64) {
	for _, id := range list.Array() {
		ids = append(ids, id.Int())
	}
	return ids
}

func (s server) tokenize(text string) []int64 {
	return ids(gjson.Get(s.reference("/tokenize", encode(object{"content": text})).Body, "tokens"))
}

func (s server) detokenize(tokens []int64) string {
	return gjson.Get(s.reference("/detokenize", encode(object{"tokens": tokens})).Body, "content").Str
}

// generate returns the tokens with which the server continues a prompt.
func (s server) generate(prompt string) []int64 {
	request := object{"model": model, "prompt": prompt, "temperature": 0, "max_tokens": limit + 3}
	switch s.name {
	case llamaCpp:
		var tokens []int64
		for n := limit + 3; len(tokens) == 0 && n < limit+7; n++ { // it may refuse to end inside a character
			request["return_tokens"], request["max_tokens"] = true, n
			tokens = ids(gjson.Get(s.own("/completion", encode(request)).Body, "tokens"))
		}
		return tokens
	case ollama: // it has no token IDs
		request["raw"], request["stream"], request["options"] = true, false, object{
			"temperature": 0,
			"num_predict": limit + 3,
		}
		return s.tokenize(gjson.Get(s.own("/api/generate", encode(request)).Body, "response").Str)
	}
	request["return_token_ids"] = true
	return ids(gjson.Get(s.own("/v1/completions", encode(request)).Body, "choices.0.token_ids"))
}

// wholeCharacters returns the first number from n on at which the model's output does not end
// inside a character.
func (s *scene) wholeCharacters(n int) int {
	for s.promptTokens+n < len(s.written) &&
		strings.HasSuffix(s.detokenize(s.written[s.promptTokens:s.promptTokens+n]), string(utf8.RuneError)) {
		n++
	}
	return n
}

func newScene(s server, a api, turns, stops []string) *scene {
	messages, prompt := []object{{"role": "system", "content": system}}, "<|im_start|>system\n"+system+"<|im_end|>\n"
	for i, turn := range turns {
		role := []string{"user", "assistant"}[i%2]
		messages, prompt = append(messages, object{
			"role":    role,
			"content": turn,
		}), prompt+"<|im_start|>"+role+"\n"+turn+"<|im_end|>\n"
	}
	c := &scene{server: s, api: a, prompt: prompt + "<|im_start|>assistant\n"}
	c.written = s.tokenize(c.prompt)
	c.promptTokens, c.written = len(c.written), append(c.written, s.generate(c.prompt)...)
	request, options := object{
		"model":  model,
		"stream": true,
		a.input:  messages,
	}, object{"temperature": 0, a.limit: c.wholeCharacters(limit)}
	switch {
	case a.input == "prompt":
		request["prompt"], request["raw"] = c.prompt, true
	case a.path == "/v1/messages":
		request["system"], request["messages"] = system, messages[1:]
	case a.path == "/v1/responses":
		for _, m := range messages[1:] {
			m["type"] = "message"
			if m["role"] == "assistant" {
				m["content"], m["id"], m["status"] = []object{
					{"type": "output_text", "text": m["content"], "annotations": []object{}},
				}, "msg_1", "completed"
			}
		}
		request["instructions"], request["input"] = system, messages[1:]
	}
	if a.path != "/api/generate" {
		delete(request, "raw")
	}
	if stops != nil {
		options[a.stop] = stops
	}
	if strings.HasSuffix(a.path, "completions") {
		request["stream_options"] = object{"include_usage": true}
	}
	if strings.HasPrefix(a.path, "/api/") {
		request["options"] = options
	} else {
		maps.Copy(request, options)
	}
	c.body = encode(request)
	c.original = s.own(a.path, c.body)
	c.answer = read(c.original)
	return c
}

// outputIn returns the output that a continuation has as input.
func (s *scene) outputIn(body string) string {
	prompt := gjson.Get(body, "prompt")
	if prompt.IsArray() {
		return s.detokenize(ids(prompt)[s.promptTokens:])
	}
	if prompt.Exists() {
		return strings.TrimPrefix(prompt.Str, s.prompt)
	}
	last := gjson.Get(body, "[messages,input].0.@reverse.0")
	if last.Get("role").Str != "assistant" {
		return ""
	}
	return last.Get("content").Str + last.Get("content.0.text").Str
}

// hasText reports whether the client got the first n tokens. Later ones belong to a stop string.
func (s *scene) hasText(n int) bool {
	return s.promptTokens+n <= len(s.written) &&
		len(s.detokenize(s.written[s.promptTokens:s.promptTokens+n])) < len(s.text)
}

// limitIn returns the token limit of a request, which may have been converted to chat.
func (s *scene) limitIn(body string) gjson.Result {
	limits := gjson.GetMany(body, "options."+s.limit, s.limit, "max_tokens")
	return limits[slices.IndexFunc(limits, gjson.Result.Exists)]
}

// The results of a cut.
const (
	identical = "identical"
	// numerics is other text from the same tokens, and retokenized the same text from other tokens.
	numerics, retokenized = "numerics", "retokenized"
	damaged, failed       = "damaged", "error"
)

// cutAfter cuts the stream after n events. continued is false if the gate had no output to
// continue.
func (s *scene) cutAfter(r *relay, n int) (result, detail string, continued bool) {
	first, asked := s.original, int(s.limitIn(s.body).Int())
	first.Body = strings.Join(s.events[:n], "")
	exact, input, shortened := true, 0, false
	var rest answer
	got := r.ask(s.path, s.body, &cut{first: first, next: func(path, body string) response {
		output := s.outputIn(body)
		continued = continued || output != ""
		if output == "" {
			return s.own(path, body)
		}
		tokens := s.tokenize(s.prompt + output)
		exact, input = len(tokens) <= len(s.written) &&
			slices.Equal(tokens, s.written[:len(tokens)]), len(tokens)-s.promptTokens
		field := s.limitIn(body)
		if left := int(field.Int()); left != asked-input {
			detail = fmt.Sprintf("%d tokens are left of %d after %d", left, asked, input)
		} else if few := s.wholeCharacters(input+compared) - input; few+compared < left && s.hasText(input+few) {
			body, shortened = body[:field.Index]+fmt.Sprint(few)+body[field.Index+len(field.Raw):], true
		}
		res := s.own(path, body)
		// llama.cpp omits message_start before half a character.
		if rest = read(res); rest.input != len(tokens) && rest.input != 0 {
			exact = false
		}
		return res
	}})
	same := got.text == s.text || shortened && strings.HasPrefix(s.text, got.text)
	switch {
	case got.failure != "" || got.finish == "":
		return failed, cmp.Or(got.failure, "the stream has no ending"), continued
	case detail != "":
		return damaged, detail, continued
	case got.input != s.answer.input, continued && got.output != input+rest.output,
		same && !shortened && n < s.lastText() && (got.output != s.output || got.finish != s.finish):
		return damaged, fmt.Sprintf("usage %d+%d and %s, not %d+%d and %s",
			got.input, got.output, got.finish, s.answer.input, s.output, s.finish), continued
	}
	return map[[2]bool]string{
		{true, true}:   identical,
		{false, true}:  numerics,
		{true, false}:  retokenized,
		{false, false}: damaged,
	}[[2]bool{same, exact}], fmt.Sprintf("%q", got.text), continued
}

// lastText returns the number of events up to the last one with text.
func (s *scene) lastText() int { return slices.Index(s.ends, len(s.text)) + 1 }

// places returns after how many events the stream is cut: each with text, or in a sample the first
// two and the hard ones.
func (s *scene) places() (places []int) {
	const sample = 6
	start := 0
	for i, end := range s.ends {
		piece := s.text[start:end]
		hard := len(places) < 2 ||
			i+1 == s.lastText() ||
			strings.TrimRightFunc(piece, unicode.IsSpace) != piece ||
			len(piece) > utf8.RuneCountInString(piece) ||
			s.name == vllm && i%3 == 0
		start = end
		if piece != "" && (*all || hard && (len(places) < sample || i+1 == s.lastText())) {
			places = append(places, i+1)
		}
	}
	return places
}

// tally counts the results for one server.
type tally struct {
	mu      sync.Mutex
	results map[string]int
	// late counts the responses by how many events later than directly their first word arrived.
	late map[int]int
}

func (s *scene) cutEverywhere(t *testing.T, r *relay, sum *tally) {
	t.Helper()
	if s.failure != "" || len(s.text) < limit/2 {
		t.Fatalf("the undisturbed response is %+v", s.original)
	}
	places := s.places()
	continued := make([]bool, len(places))
	var cuts sync.WaitGroup
	for i, n := range places {
		cuts.Go(func() { // each waits for the gate's pause after a failure
			var result, detail string
			result, detail, continued[i] = s.cutAfter(r, n)
			if report := t.Logf; result != identical {
				if result == damaged || result == failed {
					report = t.Errorf
				}
				report("%s after %q: %s; undisturbed %q", result, s.text[:s.ends[n-1]], detail, s.text)
			}
			sum.mu.Lock()
			defer sum.mu.Unlock()
			sum.results[result]++
		})
	}
	cuts.Wait()
	// The gate continues once the client has output. Only vLLM with a stop string sends parts of a
	// word.
	word := slices.IndexFunc(places, func(n int) bool { return strings.TrimSpace(s.text[:s.ends[n-1]]) != "" })
	late := slices.Index(continued, true) - word
	if *all {
		sum.late[late]++
	}
	if late < -word || late > 1 && (s.name != vllm || !strings.Contains(s.body, `"stop`)) {
		t.Errorf("the first output is %d events late", late)
	}
}

// A stream that is cut after any event goes on from the tokens that its server had read and
// written.
func TestCuts(t *testing.T) {
	for _, name := range slices.Sorted(maps.Keys(ports)) {
		if !isTested(name) {
			continue
		}
		t.Run(name, func(t *testing.T) {
			if *weightsDir == "" {
				t.Parallel()
			}
			s, sum := open(t, name), &tally{results: map[string]int{}, late: map[int]int{}}
			r := startRelay(t, name, s.own, resume.Auto)
			own := slices.DeleteFunc(slices.Clone(apis), func(a api) bool {
				return a.servers != "" && !strings.Contains(a.servers, name)
			})
			for i, text := range texts {
				for j, a := range own {
					if !*all && j != i%len(own) {
						continue
					}
					t.Run(text.name+strings.ReplaceAll(a.path, "/", "-"), func(t *testing.T) {
						plain := newScene(s, a, text.turns, nil)
						plain.cutEverywhere(t, r, sum)
						if a.stop != "" {
							characters := []rune(plain.text)
							// It spans several tokens, and ends the response.
							end := string(characters[len(characters)*4/5:])
							stops := []string{"\n\n\n", end}
							if len(characters) > 2*len(neverSaid) { // or vLLM would withhold all of it
								stops = append(stops, neverSaid)
							}
							newScene(s, a, text.turns, stops).cutEverywhere(t, r, sum)
						}
					})
				}
			}
			cuts := 0
			for _, n := range sum.results {
				cuts += n
			}
			t.Logf("%d cuts: %v; responses by the delay of their first word in events: %v", cuts, sum.results, sum.late)
			if 100*sum.results[retokenized] > cuts {
				t.Error("more than 1% of the continuations read other tokens than the first server had")
			}
		})
	}
}
