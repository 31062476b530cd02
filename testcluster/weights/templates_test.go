// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"cmp"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/resume"
)

// lastMessageOnly has the rule of Mistral Nemo's template: only a user's final message gets the
// system prompt.
const lastMessageOnly = `{% for m in messages if m.role != 'system' %}
{%- if loop.last and m.role == 'user' and messages[0].role == 'system' %}{{ messages[0].content + '\n' }}{% endif %}
{{- '<|im_start|>' + m.role + '\n' + (m.content or '') + '<|im_end|>\n' }}{% endfor %}
{%- if add_generation_prompt %}{{ '<|im_start|>assistant\n' }}{% endif %}`

// templates are the names of files in the trl package. The first is the sample.
var templates = strings.Fields("qwen3_5_think llama3_1 qwen2_5 qwen3 gemma3 gemma4 mistral mistral_v3 " +
	"deepseek_r1_distill deepseekv3 glm4moe glm4_7 gptoss last-message-only")

func templateText(name string) string {
	if name == "last-message-only" {
		return lastMessageOnly
	}
	return string(must(os.ReadFile(filepath.Join(*weightsDir, "templates", name+".jinja"))))
}

// render returns the prompt that a server makes of a request, or "".
func render(name string, s post, body string) string {
	request := gjson.Parse(body).Value().(object)
	delete(request, "stream")
	delete(request, "stream_options")
	if name == llamaCpp {
		return gjson.Get(s("/apply-template", encode(request)).Body, "prompt").Str
	}
	tokens := gjson.Get(body, "prompt")
	if !tokens.Exists() {
		tokens = gjson.Get(s("/tokenize", encode(request)).Body, "tokens")
	}
	return gjson.Get(s("/detokenize", encode(object{"model": model, "tokens": ids(tokens)})).Body, "prompt").Str
}

// continuation cuts a response after some output, which may follow parsed reasoning, and returns
// the next server's prompt.
func continuation(t *testing.T, r *relay, name, body, prompt, reasoning, output string) (next string) {
	t.Helper()
	stream := func(field, text, finish, end string) response {
		return response{
			http.StatusOK,
			"text/event-stream",
			fmt.Sprintf(`data: {"id":"1","choices":[{"index":0,`+field+`,"finish_reason":%s}]}`+"\n\n"+end,
				encode(text), finish),
		}
	}
	const delta, done = `"delta":{"content":%s}`, "data: [DONE]\n\n"
	want, first := output, stream(delta, output, "null", "")
	if reasoning != "" {
		first.Body = stream(`"delta":{"reasoning_content":%s}`, reasoning, "null", "").Body + first.Body
	}
	got := r.ask("/v1/chat/completions", body, &cut{first: first, next: func(path, body string) response {
		field, text := delta, " three"
		if next = cmp.Or(next, render(name, r.server, body)); next == prompt {
			want = ""
		}
		if path == "/v1/completions" {
			field = `"text":%s`
		}
		if gjson.Get(body, "include_stop_str_in_output").Bool() {
			text = ".\n" + gjson.Get(body, "stop").Str
		}
		want += text
		return stream(field, text, `"stop"`, done)
	}})
	if got.failure != "" || got.text != want {
		t.Errorf("%s: the client got %q %s", body, got.text, got.failure)
	}
	return next
}

// checkTemplate cuts responses of a server without a reasoning parser. It returns how each was
// protected.
func checkTemplate(t *testing.T, name string, s post) (results []string) {
	t.Helper()
	r := startRelay(t, name, s, resume.Always)
	const (
		instruction = `{"role":"system","content":"Be brief."},`
		question    = `{"role":"user","content":"Count."}`
		// In the order of render.
		tools = `,"tools":[{"function":{"description":"F.","name":"f","parameters":{"properties":{},"type":"object"}},"type":"function"}]`
	)
	for _, c := range []struct{ kind, messages, more, output string }{
		{"system", instruction + question, "", "One, two"},
		{"tools", instruction + question, tools, "One, two"},
		{"reasoning", question, "", "<think>\nLet me count"},
		{"reasoning and tools", question, tools, "<think>\nLet me count"},
		{"after reasoning", question, "", "<think>\nEasy.\n</think>\n\nOne, two"},
		{"after reasoning and tools", question, tools, "<think>\nEasy.\n</think>\n\nOne, two"},
		{
			"final message",
			question + `,{"role":"assistant","content":"Zero,"}`,
			`,"continue_final_message":true,"add_generation_prompt":false`,
			" one, two",
		},
	} {
		body := `{"model":"` + model + `","stream":true,"temperature":0.1,"max_tokens":40,"messages":[` + c.messages +
			`]` + c.more + `}`
		prompt, output := render(name, s, body), c.output
		opens := strings.HasSuffix(strings.TrimSpace(prompt), "<think>")
		reasons := strings.Contains(c.kind, "reasoning")
		if prompt == "" ||
			reasons &&
				!opens &&
				!strings.Contains(
					render(
						name,
						s,
						strings.Replace(
							body,
							question,
							question+`,{"role":"assistant","content":"A","reasoning_content":"B","reasoning":"B"}`,
							1,
						),
					),
					"<think>",
				) {
			continue // the template has no such responses
		}
		if reasons && opens {
			output = strings.TrimPrefix(output, "<think>\n")
		}
		next := ""
		// Text is buffered until the gate has checked the template, which the first stream starts.
		for try := 0; try < 4 && (next == "" || next == prompt); try++ {
			next = continuation(t, r, name, body, prompt, "", output)
		}
		squeeze := func(text string) string { return strings.Join(strings.Fields(text), "") }
		added, keeps := strings.CutPrefix(next, strings.TrimRight(prompt, " \n"))
		switch {
		case next == prompt:
			results = append(results, c.kind+": buffered")
		case next == prompt+output:
			results = append(results, c.kind+": exact")
		case keeps && squeeze(added) == squeeze(output):
			results = append(results, c.kind+": other white space")
		case keeps && strings.HasSuffix(added, output) && !reasons && !opens:
			// Such as empty reasoning, which the template's own model writes.
			results = append(results, c.kind+": with tags")
		default:
			t.Errorf("%s: the prompt %q and the output %q became %q", c.kind, prompt, output, next)
		}
	}
	// Parsed reasoning must be continued wherever the server renders it after the original prompt.
	body := `{"model":"` + model + `","stream":true,"temperature":0.1,"max_tokens":40,"messages":[` + question + `]` +
		tools + `}`
	const message = `,{"role":"assistant","content":"One, ` +
		`two","reasoning_content":"Easy.","reasoning":"Easy.","thinking":"Easy."}],"continue_final_message":true,"add_generation_prompt":false`
	prompt, want := render(name, s, body), render(name, s, strings.Replace(body, question+"]", question+message, 1))
	if strings.HasPrefix(want, prompt) && strings.Contains(want, "Easy.") && strings.Contains(want, "</think>") {
		next := ""
		for try := 0; try < 4 && (next == "" || next == prompt); try++ {
			next = continuation(t, r, name, body, prompt, "Easy.", "One, two")
		}
		results = append(results, "parsed reasoning and tools")
		if next != want {
			t.Errorf("after parsed reasoning, the prompt is %q, want %q", next, want)
		}
	}
	return results
}

// A continuation's prompt is the original one followed by the output, or the output is buffered.
func TestTemplates(t *testing.T) {
	if *weightsDir == "" || *record {
		t.Skip("it needs real servers: use make test-weights")
	}
	for _, name := range []string{llamaCpp, vllm} {
		if !isTested(name) {
			continue
		}
		t.Run(name, func(t *testing.T) {
			var shared post
			if name == vllm {
				shared = open(t, vllm).own
			}
			for _, template := range templates[:map[bool]int{true: len(templates), false: 1}[*all]] {
				t.Run(template, func(t *testing.T) {
					text := templateText(template)
					s := func(path, body string) response { // vLLM takes too long to start for each
						if gjson.Get(body, "messages").Exists() {
							body = `{"chat_template":` + encode(text) + "," + body[1:]
						}
						return shared(path, body)
					}
					if name == llamaCpp {
						s = startLlamaCpp(t, ports[llamaCpp], "--chat-template", text, "--reasoning-format", "none")
					}
					t.Log(strings.Join(checkTemplate(t, name, s), "; "))
				})
			}
		})
	}
}
