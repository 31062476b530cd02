// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/engine/prefill"
)

// callSetup is a server with a template whose tool calls are JSON, or XML.
type callSetup struct{ server, syntax, template, parser, port string }

var callSetups = []callSetup{
	{llamaCpp, "json", "qwen2_5", "", "9011"},
	{llamaCpp, "xml", "qwen3_coder", "", "9012"},
	{vllm, "json", "qwen3", "hermes", "9013"},
	{vllm, "xml", "qwen3_6", "qwen3_coder", "9014"},
	{sglang, "json", "qwen3", "qwen", "9015"},
	{sglang, "xml", "qwen3_6", "qwen3_coder", "9016"},
}

const (
	writeSchema = `{"type":"object","properties":{"path":{"type":"string"},"text":{"type":"string"},` +
		`"lines":{"type":"array"}},"required":["path","text"]}`
	// sampledCuts is about how many cuts of a response are recorded.
	sampledCuts = 8
)

var (
	// parallelCalls have nested values, escapes and non-ASCII text.
	parallelCalls = []string{
		`{"path": "a.txt", "text": "Say \"hi\".\n  a<b \\ é", "lines": [1, {"to": 20}]}`,
		`{"path": "b.txt", "text": "你好 🦙 12"}`,
	}
	shortCall = []string{`{"path": "a.txt", "text": "Cats purr."}`}
	longCall  = []string{`{"path": "a.txt", "text": "Cats are small animals with soft fur and long tails. They sleep ` +
		`for most of the day, and hunt mice and birds at night. A cat can jump five times its own height, and it ` +
		`usually lands on its feet. People have kept cats for nine thousand years, first to guard their grain, and ` +
		`later for their company. Kittens open their eyes after a week, and leave their mother after three months."}`}
)

// start starts llama.cpp with the real model, and the other servers with scripted tokens.
func (c callSetup) start(t *testing.T) post {
	t.Helper()
	template := filepath.Join(*weightsDir, "templates", c.template+".jinja")
	if c.server == llamaCpp {
		return startLlamaCpp(t, c.port, "--jinja", "--chat-template-file", template, "--ctx-size", "2048")
	}

	dir := filepath.Join(t.TempDir(), "model")
	env := map[string]string{vllm: *vllmEnv, sglang: *sglangEnv}[c.server]
	makeModel := exec.CommandContext(t.Context(), filepath.Join(env, "bin/python"), "../scripted/make_model.py", dir)
	if output, err := makeModel.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	flags := fmt.Sprintf("--reasoning-parser qwen3 --tool-call-parser %s --chat-template %s", c.parser, template)
	const step = "SCRIPT_STEP_SECONDS=0.004"
	if c.server == vllm {
		return launchVLLM(t, c.port, dir, flags+" --max-model-len 8192", step)
	}
	return launchSGLang(t, c.port, dir, flags+" --context-length 8192 --load-format dummy", step)
}

// turns returns a conversation after which the model makes calls with these arguments. The real model
// repeats an example, and the script follows a keyword.
func (c callSetup) turns(arguments []string) []string {
	var calls []string
	for _, each := range arguments {
		calls = append(calls, `{"name": "write", "arguments": `+each+"}")
	}
	if c.server != llamaCpp {
		prompt := "#dictate [" + strings.Join(calls, ", ") + "]"
		if len(calls) > 1 {
			prompt = "#reason " + prompt
		}
		return []string{prompt}
	}

	xml := prefill.CallSyntax{
		AfterName:     ">\n<parameter=",
		AfterKey:      ">\n",
		AfterOtherKey: ">\n",
		StringEnd:     "\n</parameter>",
		OtherEnd:      "\n</parameter>",
		BeforeKey:     "\n<parameter=",
		Close:         "\n</function>\n</tool_call>",
	}
	for i, call := range calls {
		calls[i] = "<tool_call>\n" + call + "\n</tool_call>"
		if c.syntax == "xml" {
			calls[i] = "<tool_call>\n<function=" + xml.Write(prefill.Call{Name: "write", Arguments: arguments[i]})
		}
	}
	example := strings.Join(calls, "\n")
	if len(calls) > 1 {
		example = "Sure.\n" + example
	}
	return []string{"Again?", example, "Again?", example, "Again?"}
}

// callRequest returns a request with the tool write.
func callRequest(path string, turns []string, limit int) string {
	var messages []object
	for i, turn := range turns {
		messages = append(messages, object{"role": []string{"user", "assistant"}[i%2], "content": turn})
	}
	const function = `"name":"write","parameters":` + writeSchema
	fields := `"messages":%s,"max_tokens":%d,"stream_options":{"include_usage":true},` +
		`"tools":[{"type":"function","function":{` + function + `}}]`
	switch path {
	case "/v1/messages":
		fields = `"messages":%s,"max_tokens":%d,"tools":[{"name":"write","input_schema":` + writeSchema + `}]`
	case "/v1/responses":
		fields = `"input":%s,"max_output_tokens":%d,"tools":[{"type":"function","strict":false,` + function + `}]`
		for _, message := range messages {
			message["type"] = "message"
			if message["role"] == "assistant" {
				message["content"] = []object{{"type": "output_text", "text": message["content"]}}
			}
		}
	}
	return fmt.Sprintf(`{"model":"`+model+`","stream":true,"temperature":0,`+fields+"}", encode(messages), limit)
}

// callScene is an undisturbed response with tool calls.
type callScene struct {
	relay      *relay
	path, body string
	original   response
	answer
	want *callClient
	// addedInput is how many tokens the server adds to the input if it continues the text before the calls.
	addedInput int
}

func newCallScene(t *testing.T, r *relay, path string, turns []string) *callScene {
	t.Helper()
	return newSceneOf(t, r, path, callRequest(path, turns, 700))
}

// newSceneOf is newCallScene for any request.
func newSceneOf(t *testing.T, r *relay, path, body string) *callScene {
	t.Helper()
	s := &callScene{relay: r, path: path, body: body}
	s.original = r.server(path, s.body)
	s.answer = read(s.original)
	s.want = readCalls(s.events)
	if s.failure != "" || len(s.want.calls) == 0 || len(s.want.problems) > 0 {
		t.Fatalf("the undisturbed response has the problems %v, and ends with %s", s.want.problems,
			s.original.Body[max(0, len(s.original.Body)-1000):])
	}
	return s
}

// resumed is what became of a stream that was cut.
type resumed struct {
	answer
	// live is how many of the first server's events the client had when that was lost.
	live int
	// generated is the number of tokens that later servers have generated.
	generated int
}

// cutAfter sends the client these events of the first server, and then loses that.
func (s *callScene) cutAfter(events []string) (result resumed) {
	first := s.original
	first.Body = strings.Join(events, "")
	var bodies []string
	result.answer = s.relay.ask(s.path, s.body, &cut{first: first, next: func(path, body string) response {
		for slices.Contains(bodies, body) {
			body += " " // a request that is tried again gets another response
		}
		bodies = append(bodies, body)
		res := s.relay.server(path, withoutFurtherCalls(body))
		result.generated += read(res).output
		return res
	}})
	if slices.Contains(bodies, s.body) {
		return result // a plain retry
	}
	for result.live < min(len(events), len(result.events)) && result.events[result.live] == events[result.live] {
		result.live++
	}
	return result
}

// withoutFurtherCalls saves the real model's time. The gate hangs up once a server has finished the
// interrupted call, but the relay reads the whole response.
func withoutFurtherCalls(body string) string {
	last := gjson.Get(body, "[messages,input].0.@reverse.0.content").Raw
	if strings.Count(last, "u003ctool_call") == strings.Count(last, "u003c/tool_call") {
		return body
	}
	return `{"stop":["<tool_call>"],"stop_sequences":["<tool_call>"],` + body[1:]
}

// The results of a cut in a tool call, besides identical and failed.
const otherCalls, wrongCall = "other valid calls", "wrong"

// judge classifies the result of a cut.
func (s *callScene) judge(got resumed) (result, detail string) {
	client := readCalls(got.events)
	for _, call := range client.calls {
		whole := gjson.Valid(call.arguments) && gjson.Get(call.arguments, "text").Exists()
		client.require(whole || !call.ended, "the client got the end of %s", call.arguments)
		client.require(call.ended || got.failure != "", "the call %s has no end", call.arguments)
	}
	if len(client.problems) == 0 && got.failure != "" {
		return failed, got.failure
	}
	client.require(got.finish == s.finish, "it ends with %q", got.finish)
	client.require(strings.TrimSpace(got.text) == strings.TrimSpace(s.text), "its text is %q", got.text)

	// The template's white space may differ from the model's.
	const tolerance = 4
	same := client.summary() == s.want.summary()
	hasOwnUsage := got.live < len(s.events)-2 // or only the closing events were lost
	inputFits := got.input == s.input || (got.live < s.want.firstName && got.input == s.input+s.addedInput)
	countsFit := inputFits && max(got.output-s.output, s.output-got.output) <= tolerance
	client.require(!same || !hasOwnUsage || countsFit,
		"its usage is %d+%d, not %d+%d", got.input, got.output, s.input, s.output)
	switch {
	case len(client.problems) > 0:
		return wrongCall, fmt.Sprintf("%v in %s", client.problems, client.summary())
	case !same:
		return otherCalls, client.summary()
	}
	return identical, ""
}

// cutEverywhere cuts the stream after each event from one on, or after a sample, and counts the results.
func (s *callScene) cutEverywhere(t *testing.T, from int, results map[string]int) {
	t.Helper()
	step := 1 + len(s.events)/sampledCuts
	if *all {
		step = 1
	}
	var mu sync.Mutex
	var cuts sync.WaitGroup
	// Each cut waits for the gate's pause after a failure. A real server takes one request at a time,
	// and a long queue would make the gate's own requests time out.
	places := make(chan struct{}, sampledCuts)
	if *weightsDir+*templatesDir != "" {
		places = make(chan struct{}, 2)
	}
	for n := from; n < len(s.events); n += step {
		places <- struct{}{}
		cuts.Go(func() {
			defer func() { <-places }()
			result, detail := s.judge(s.cutAfter(s.events[:n]))
			if result != identical {
				t.Logf("%s after %q: %s", result, readCalls(s.events[:n]).summary(), detail)
			}
			mu.Lock()
			defer mu.Unlock()
			results[result]++
		})
	}
	cuts.Wait()
}

// checkLive requires the first arguments to arrive at most three events later than directly.
func (s *callScene) checkLive(t *testing.T) {
	t.Helper()
	first := s.want.firstArguments
	for late := range 4 {
		if s.cutAfter(s.events[:first+late]).live >= first {
			t.Logf("the first arguments are %d events late", late)
			return
		}
	}
	t.Errorf("the first arguments are more than three events late:\n%s", strings.Join(s.events[:first+3], ""))
}

// checkTokens loses the server after half of the tokens, and limits how many are generated in all.
func (s *callScene) checkTokens(t *testing.T, turns []string) {
	t.Helper()
	half := read(s.relay.server(s.path, callRequest(s.path, turns, s.output/2)))
	end := slices.IndexFunc(half.events, func(event string) bool { return strings.Contains(event, `"length"`) })
	got := s.cutAfter(half.events[:end])
	ratio := float64(half.output+got.generated) / float64(got.output)
	t.Logf(
		"%d and %d tokens were generated for a call of %d: %.2f times",
		half.output,
		got.generated,
		got.output,
		ratio,
	)
	if result, detail := s.judge(got); result == wrongCall || result == failed || ratio > 1.1 {
		t.Errorf("the result is %s: %s", result, detail)
	}
}

// A tool call streams, and the next server finishes it wherever it is cut.
func TestCalls(t *testing.T) {
	for _, setup := range callSetups {
		if !isTested(setup.server) {
			continue
		}
		name := setup.server + "-" + setup.syntax
		t.Run(name, func(t *testing.T) {
			if *weightsDir == "" {
				t.Parallel()
			}
			server := remembered(t, "calls-"+name, func() server { return server{own: setup.start(t)} })
			r := startRelay(t, setup.server, server.own, resume.Always)
			results := map[string]int{}
			for _, path := range []string{"/v1/chat/completions", "/v1/messages", "/v1/responses"} {
				t.Run(filepath.Base(path), func(t *testing.T) {
					short := newCallScene(t, r, path, setup.turns(shortCall))
					if !short.streams() {
						t.Fatal("the call is buffered")
					}
					short.checkLive(t)
					parallel := newCallScene(t, r, path, setup.turns(parallelCalls))
					t.Logf("%d events with the calls\n%s", len(parallel.events), parallel.want.summary())
					parallel.cutEverywhere(t, parallel.want.firstArguments-1, results)
				})
			}
			t.Run("tokens", func(t *testing.T) {
				if name == "sglang-xml" {
					t.Skip("the server sends a value only when it is whole, so its first half is lost with the server")
				}
				turns := setup.turns(longCall)
				newCallScene(t, r, "/v1/chat/completions", turns).checkTokens(t, turns)
			})

			// A script always writes the same calls.
			t.Logf("cuts: %v", results)
			finished := results[identical] + results[otherCalls]
			differs := results[otherCalls] > 0 && setup.server != llamaCpp
			if results[wrongCall] > 0 || differs || 99*results[failed] > finished {
				t.Error("a call is wrong, or more than 1% have failed")
			}
		})
	}
}

// streams repeats a request until the gate has verified the server, and reports whether the client then
// gets a call before its end.
func (s *callScene) streams() bool {
	const tries = 50
	for range tries {
		if s.cutAfter(s.events[:s.want.lastArguments]).live >= s.want.firstName {
			return true
		}
	}
	return false
}
