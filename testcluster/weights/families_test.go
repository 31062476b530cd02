// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"cmp"
	"encoding/hex"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/testutil/gguf"
)

var templatesDir = flag.String("templates", "",
	"`directory` that install_templates.sh has filled; empty: the families are not tested")

// family is a model family with its published chat template.
type family struct {
	name, template string
	// olderTemplate is for llama.cpp, if that cannot read the other.
	olderTemplate string
	// end is the token that ends a response with calls, and special has the family's other special tokens.
	end, special string
	// vllm and sglang name each server's parser of tool calls, and then that of reasoning.
	vllm, sglang string
	// vllmFlags are further flags that vLLM needs for the template.
	vllmFlags string
	// forSGLang is nil unless SGLang's grammar needs other white space than the template has.
	forSGLang *strings.Replacer
	// single is set if a response has one call.
	single bool
	// llamaSingle is set if llama.cpp's grammar allows only one.
	llamaSingle bool
	// llamaAdds is how many tokens of empty reasoning llama.cpp puts before text that it continues.
	llamaAdds int
	// noText is set if the template has no text before calls.
	noText bool
	// strict is set if a strict function is tested too.
	strict bool
}

var families = []family{
	{
		name: "qwen3", template: "qwen3", end: "<|im_end|>", vllm: "hermes qwen3", sglang: "qwen qwen3", strict: true,
		forSGLang: strings.NewReplacer(`"name": `, `"name":`, `"arguments": `, `"arguments":`),
	},
	{name: "qwen3.6", template: "qwen3_6", end: "<|im_end|>", vllm: "qwen3_coder qwen3", sglang: "qwen3_coder qwen3"},
	{
		name: "glm", template: "glm4_7", end: "<|observation|>", vllm: "glm47 glm47", sglang: "glm47 glm45",
		special: "<|user|> <|assistant|> <arg_key> </arg_key> <arg_value> </arg_value>",
	},
	{
		name:        "minimax",
		template:    "MiniMax-M2",
		end:         "[e~[",
		vllm:        "minimax_m2 minimax_m2",
		sglang:      "minimax-m2 minimax",
		llamaSingle: true,
		special:     "]~b] <minimax:tool_call> </minimax:tool_call>",
	},
	{
		name: "kimi", template: "moonshotai-Kimi-K2", end: "<|im_end|>", vllm: "kimi_k2", sglang: "kimi_k2",
		llamaAdds: 2,
		vllmFlags: "--chat-template-content-format string",
		special: "<|im_assistant|> <|im_middle|> <|tool_calls_section_begin|> <|tool_calls_section_end|> " +
			"<|tool_call_begin|> <|tool_call_argument_begin|> <|tool_call_end|>",
	},
	{
		name: "deepseek", template: "deepseekv4_1_flash", olderTemplate: "deepseek-ai-DeepSeek-V3.2",
		end:  "<｜end▁of▁sentence｜>",
		vllm: "deepseek_v41 deepseek_v41", sglang: "deepseekv32",
		strict:  true,
		special: "<｜User｜> <｜Assistant｜> ｜DSML｜",
	},
	{
		name: "mistral", template: "mistral_large_4", end: "</s>", vllm: "mistral", sglang: "mistral",
		llamaAdds: 2,
		special:   "[INST] [/INST] [THINK] [/THINK] [TOOL_CALLS] [ARGS]",
	},
	{
		name: "llama", template: "meta-llama-Llama-3.3-70B-Instruct", end: "<|eot_id|>", single: true,
		noText: true,
		vllm:   "llama3_json", sglang: "llama3",
		special: "<|start_header_id|> <|end_header_id|> <|python_tag|>",
	},
	{
		name: "gemma", template: "gemma4", end: "<|tool_response>", vllm: "gemma4 gemma4", sglang: "gemma4 gemma4",
		noText:  true,
		special: `<|turn> <turn|> <|channel> <channel|> <|think|> <|tool_call> <tool_call|> <|"|>`,
	},
	{
		name: "gpt-oss", template: "gptoss", end: "<|call|>", single: true, noText: true, sglang: "gpt-oss gpt-oss",
		special: "<|start|> <|end|> <|channel|> <|message|> <|constrain|> <|return|>",
	},
}

// untested has the cells that the script cannot drive, with the cause.
var untested = map[string]string{
	"vllm/gpt-oss":   "the server needs the model's own vocabulary",
	"sglang/gpt-oss": "the server needs the model's own vocabulary",
}

// buffered has the cells whose calls do not stream, with the cause.
var buffered = map[string]string{
	"sglang/deepseek": "the server sends only whole calls, and its own encoder refuses a sample of the probe",
}

// withoutPath are arguments that lack a required key.
const withoutPath = `{"text":"Cats purr."}`

// familyWords are one token each, which keeps the responses short.
var familyWords = regexp.MustCompile(`[A-Za-z]+`).FindAllString(
	"function functions parameter invoke calls string true false write path text lines txt Say hi to call "+
		"assistant analysis commentary json thought Sure Hmm parameters Cats purr", -1)

// forkServer imports vLLM or SGLang once, and returns the command that starts a server from that.
func forkServer(t *testing.T, name string) proc.Spec {
	t.Helper()
	dir := t.TempDir()
	script := must(filepath.Abs("../scripted/forkserver.py"))
	socket := filepath.Join(dir, "socket")
	spec := pythonServer(name, "SCRIPT_STEP_SECONDS=0.004")
	spec.Env = append(spec.Env, "SCRIPT_DIR="+dir, "HOME="+dir, "OMP_NUM_THREADS=1")
	spec.Args = []string{script, "listen", socket, "scripted_" + name + ".launch"}
	forks := must(proc.Start(spec))
	t.Cleanup(func() { _ = forks.Stop(time.Second) })
	for poll := time.Tick(100 * time.Millisecond); !strings.Contains(forks.Tail(), "listening"); <-poll {
		if !forks.Running() {
			t.Fatal(forks.Tail())
		}
	}
	spec.Args = []string{script, "run", socket}
	return spec
}

// parsers returns the family's parsers at a server. llama.cpp has them built in.
func (f family) parsers(server string) []string {
	if server == sglang {
		return strings.Fields(f.sglang)
	}
	return strings.Fields(cmp.Or(f.vllm, f.sglang))
}

// templateFile returns the path of the family's template for a server.
func (f family) templateFile(server string) string {
	name := f.template
	if server == llamaCpp {
		name = cmp.Or(f.olderTemplate, name)
	}
	return filepath.Join(*templatesDir, name+".jinja")
}

// start starts a server with the family's template and parsers.
func (f family) start(t *testing.T, server string, spec proc.Spec) post {
	t.Helper()
	if server == llamaCpp {
		return f.startLlama(t, spec)
	}
	dir := filepath.Join(t.TempDir(), "model")
	description := encode(object{
		"template": f.templateFile(server),
		"end":      f.end,
		"special":  strings.Fields(f.special),
		"words":    familyWords,
	})
	makeModel := exec.CommandContext(t.Context(), spec.Path, "../scripted/make_model.py", dir, description)
	if output, err := makeModel.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}

	flags, health := "--max-model-len 8192 "+f.vllmFlags, "/health"
	if server == sglang {
		flags, health = "--context-length 8192 --load-format dummy", "/ready"
	}
	for i, parser := range f.parsers(server) {
		flags += []string{" --tool-call-parser ", " --reasoning-parser "}[i] + parser
	}
	spec.Args = append(spec.Args, serveArguments(server, ports[server], dir, flags)...)
	return run(t, ports[server], health, spec)
}

// scriptedLlama compiles the library that scripts llama.cpp, and returns that server's command.
func scriptedLlama(t *testing.T) proc.Spec {
	t.Helper()
	library := filepath.Join(t.TempDir(), "scripted.so")
	headers := filepath.Join(filepath.Dir(must(filepath.EvalSymlinks(*llamaServer))), "../include")
	compile := exec.CommandContext(t.Context(), "gcc", "-std=c23", "-Wall", "-Werror", "-shared", "-fPIC",
		"-I", headers, "-o", library, "../scripted/scripted_llama.c")
	if output, err := compile.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	return proc.Spec{Path: *llamaServer, Env: []string{"LD_PRELOAD=" + library}}
}

// startLlama starts llama.cpp with the family's template, from which it derives its parser.
func (f family) startLlama(t *testing.T, spec proc.Spec) post {
	t.Helper()
	file := filepath.Join(t.TempDir(), "model.gguf")
	// These are no control tokens in the published files.
	words := []string{"<think>", "</think>", "<tool_call>", "</tool_call>", `<|"|>`, "｜DSML｜"}
	special := slices.DeleteFunc(strings.Fields(f.special), func(token string) bool {
		return slices.Contains(words, token)
	})
	if err := os.WriteFile(file, gguf.Blank(f.end, special, words), 0o600); err != nil {
		t.Fatal(err)
	}
	spec.Args = strings.Fields("--threads 1 --ctx-size 8192 --parallel 1 --cache-ram 0 --offline --jinja")
	spec.Args = append(spec.Args, "--alias", model, "--port", ports[llamaCpp], "--model", file,
		"--chat-template-file", f.templateFile(llamaCpp))
	return run(t, ports[llamaCpp], "/health", spec)
}

// say returns the user's message after which a scripted model writes calls as the template renders them.
func (f family) say(t *testing.T, name string, server post, arguments []string) string {
	t.Helper()
	const user = "Go on"
	render := func(more ...object) string {
		request := object{"model": model, "messages": append([]object{{"role": "user", "content": user}}, more...)}
		if len(more) == 1 {
			request["add_generation_prompt"] = false
		}
		var res response
		if name == llamaCpp {
			res = server("/apply-template", encode(request))
		} else if res = server("/tokenize", encode(request)); res.Status == http.StatusOK {
			res = server("/detokenize", fmt.Sprintf(`{"model":%q,"skip_special_tokens":false,"tokens":%s}`,
				model, gjson.Get(res.Body, "tokens").Raw))
		}
		_, rendered, found := strings.Cut(gjson.Get(res.Body, "[prompt,text].0").Str, user)
		if !found {
			t.Fatalf("the server renders nothing: %+v", res)
		}
		return rendered
	}

	var calls []object
	for i, each := range arguments {
		function := object{"name": "write", "arguments": each}
		calls = append(calls, object{"id": fmt.Sprint("call0000", i), "type": "function", "function": function})
	}
	message := object{"role": "assistant", "content": "", "reasoning_content": "", "tool_calls": calls}
	if !f.noText {
		message["content"] = "Sure."
	}
	if len(f.parsers(name)) > 1 {
		message["reasoning_content"] = "Hmm."
		message["reasoning"] = "Hmm."
	}
	messages := []object{message}
	// llama.cpp would continue a final message, and SGLang's own encoder for DeepSeek renders none.
	if name == llamaCpp || (name == sglang && f.name == "deepseek") {
		messages = append(messages, object{"role": "tool", "tool_call_id": "call00000", "content": "Done"})
	}
	prompt, whole := render(), render(messages...)
	if !strings.HasPrefix(whole, prompt) {
		t.Fatalf("the response %q does not follow the prompt %q", whole, prompt)
	}
	if name == sglang && f.forSGLang != nil {
		whole = f.forSGLang.Replace(whole)
	}
	return "#say " + hex.EncodeToString([]byte(whole+f.end)) + "#"
}

// linesSchema returns the schema of the nested values. Without their types, vLLM's parser for Gemma takes
// them for strings. llama.cpp cannot render a list of types with Gemma's template.
func linesSchema(server string) string {
	if server == llamaCpp {
		return `{"type":"array","items":{"anyOf":[{"type":"integer"},{"type":"object"}]}}`
	}
	return `{"type":"array","items":{"type":["integer","object"],"properties":{"to":{"type":"integer"}}}}`
}

// checkLimit loses the server in a call that is longer than the limit of a request. The response must end
// as it does at a limit.
func (s *callScene) checkLimit(t *testing.T, body string) {
	t.Helper()
	limited := &callScene{relay: s.relay, path: s.path, body: body, original: s.relay.server(s.path, body)}
	direct := read(limited.original)
	events := direct.events
	first := readCalls(events).firstArguments
	if first == 0 || first >= len(events)-6 {
		return // the server sends arguments only at their end
	}
	got := limited.cutAfter(events[:first+1])
	atLimit := slices.Contains([]string{"length", "max_tokens", "response.incomplete"}, got.finish)
	if direct.finish == "response.completed" && got.finish == direct.finish {
		// llama.cpp reports no limit in this API, and so the gate sees none between two calls.
		atLimit = readCalls(got.events).summary() == readCalls(events).summary()
	}
	if problems := readCalls(got.events).problems; got.failure != "" || !atLimit || len(problems) > 0 {
		t.Errorf("%s: at its limit, a call ends with %q, %s%v", s.path, got.finish, got.failure, problems)
	}
}

// checkMistake loses the server in a call that lacks a required key. The client must get that call if it
// would without the loss, which the result reports.
func checkMistake(t *testing.T, r *relay, body string) (passedOn bool) {
	t.Helper()
	const path = "/v1/chat/completions"
	original := r.server(path, body)
	direct := read(original)
	want := readCalls(direct.events)
	if direct.finish != "tool_calls" || want.summary() != "write "+withoutPath {
		return false
	}
	s := &callScene{relay: r, path: path, body: body, original: original, answer: direct, want: want}
	if result, detail := s.judge(s.cutAfter(s.events[:(want.firstName+want.lastArguments)/2])); result != identical {
		t.Errorf("a call without a required key: %s: %s", result, detail)
	}
	return true
}

// cutFamily returns one cell of the table.
func (f family) cutFamily(t *testing.T, name string, own post) string {
	t.Helper()
	var lastInput atomic.Value
	server := remembering(new(sync.Mutex), map[string]response{}, "", func(path, body string) response {
		if input := gjson.Get(body, "[prompt,content].0").Str; path == "/tokenize" && len(input) < 1000 && input != "" {
			lastInput.Store(input)
		}
		return own(path, body)
	})
	r := startRelay(t, name, server, resume.Always)
	calls := parallelCalls
	if f.single || (name == llamaCpp && f.llamaSingle) {
		calls = calls[:1]
	}
	turns := []string{f.say(t, name, server, calls)}

	// gpt-oss's template requires a description.
	details := strings.NewReplacer(
		`{"type":"array"}`, linesSchema(name),
		`"name":"write"`, `"name":"write","description":"Write"`,
	)

	results := map[string]int{}
	state := "live"
	cause, isBuffered := buffered[name+"/"+f.name]
	if isBuffered {
		state = "buffered: " + cause
	}
	for _, path := range []string{"/v1/chat/completions", "/v1/messages", "/v1/responses"} {
		request := func(limit int) string { return details.Replace(callRequest(path, turns, limit)) }
		scene := newSceneOf(t, r, path, request(700))
		if name == llamaCpp {
			scene.addedInput = f.llamaAdds
		}
		t.Logf("%s has %d events with the calls\n%s", path, len(scene.events), scene.want.summary())
		if live := scene.streams(); live == isBuffered {
			state = "FAILED"
			t.Errorf("%s: the calls are live: %v", path, live)
		}
		scene.cutEverywhere(t, 1, results)
		scene.checkLimit(t, request(scene.output*2/3))
	}
	if f.strict && !isBuffered {
		const path = "/v1/chat/completions"
		body := strings.Replace(callRequest(path, turns, 700), `"name":"write"`, `"name":"write","strict":true`, 1)
		scene := newSceneOf(t, r, path, details.Replace(body))
		if !scene.streams() {
			t.Error("a strict call is buffered")
		}
		scene.cutEverywhere(t, 1, results)
	}

	mistake := []string{f.say(t, name, server, []string{withoutPath})}
	if !checkMistake(t, r, details.Replace(callRequest("/v1/chat/completions", mistake, 200))) {
		state += "; the server itself sends no call without a required key"
	}

	cuts := results[identical] + results[otherCalls] + results[wrongCall] + results[failed]
	if results[wrongCall]+results[otherCalls] > 0 || 100*results[failed] > cuts {
		t.Errorf("a call is wrong, or more than 1%% have failed: %v; the last input was %q", results, lastInput.Load())
	}
	return fmt.Sprintf("%d of %d cuts give the same calls; %s", results[identical], cuts, state)
}

// Each family's calls stream, and the next server finishes them wherever they are cut.
func TestFamilies(t *testing.T) {
	if *templatesDir == "" {
		t.Skip("run make test-families")
	}
	var table []string
	for _, name := range []string{llamaCpp, vllm, sglang} {
		if map[string]string{llamaCpp: *llamaServer, vllm: *vllmEnv, sglang: *sglangEnv}[name] == "" {
			continue
		}
		t.Run(name, func(t *testing.T) {
			var spec proc.Spec
			if name == llamaCpp {
				spec = scriptedLlama(t)
			} else {
				spec = forkServer(t, name)
			}
			for _, f := range families {
				t.Run(f.name, func(t *testing.T) {
					if cause := untested[name+"/"+f.name]; cause != "" {
						table = append(table, fmt.Sprintf("%-9s %-9s not tested: %s", name, f.name, cause))
						t.Skip(cause)
					}
					cell := f.cutFamily(t, name, f.start(t, name, spec))
					table = append(table, fmt.Sprintf("%-9s %-9s %s", name, f.name, cell))
				})
			}
		})
	}
	t.Log("\n" + strings.Join(table, "\n"))
}
