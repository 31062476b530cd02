// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"bytes"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
)

// This file asks the next server what a continuation's prompt is, and how many tokens it adds.

var changedPrompt = &Obstacle{
	CauseServer,
	"the chat template changes the prompt or the output when it continues a response",
}

// addition is what a continuation appends to the original prompt.
type addition struct {
	// before is the end of the original prompt.
	before string
	text   string
	// tokens is 0 on llama.cpp, which renders only text.
	tokens int
	// prompt is the JSON list of all of the continuation's tokens. It is empty on llama.cpp.
	prompt string
}

// compare renders a chat request and its continuation. It returns changedPrompt unless the second
// prompt begins with the first. If the server does not render the first, the addition is nil.
func compare(server prefill.Server, chat, continued string, post prefill.Post) (*addition, error) {
	path := "/tokenize"
	if server == prefill.LlamaCpp {
		path = "/apply-template"
	}
	first, err := call(post, path, unstreamed(chat))
	if IsObstacle(err) || err == nil && first.Get("prompt").Str == "" && !first.Get("tokens.0").Exists() {
		return nil, nil //nolint:nilnil // the probe has to do
	}
	if err != nil {
		return nil, err
	}
	second, err := call(post, path, unstreamed(continued))
	if IsObstacle(err) {
		return nil, changedPrompt
	}
	if err != nil {
		return nil, err
	}
	model := gjson.Get(chat, "model")
	added := new(addition)
	before := first.Get("prompt").Str
	after := second.Get("prompt").Str
	if server != prefill.LlamaCpp {
		a := tokenList(first)
		b := tokenList(second)
		if before, after, err = textOfEnds(model, a, b, post); err != nil {
			return nil, err
		}
		added.tokens = len(b) - len(a)
		added.prompt = second.Get("tokens").Raw
	}
	if !prefill.Keeps(after, before) {
		return nil, changedPrompt
	}
	added.before = before
	added.text = strings.TrimPrefix(after, before)
	if !strings.HasPrefix(after, before) {
		added.text = after[len(strings.TrimRight(before, prefill.Space)):]
	}
	return added, nil
}

func tokenList(response gjson.Result) []string {
	return strings.Split(strings.Trim(response.Get("tokens").Raw, "[]"), ",")
}

// textOfEnds detokenizes two prompts from just before their first difference.
func textOfEnds(model gjson.Result, a, b []string, post prefill.Post) (first, second string, err error) {
	// Only the last tokens of the first prompt may merge with the output.
	const mayMerge = 8
	from := max(0, len(a)-mayMerge)
	for i := range from {
		if i == len(b) || a[i] != b[i] {
			return "", "", changedPrompt
		}
	}
	var texts [2]string
	for i, tokens := range [][]string{a[from:], b[from:]} {
		response, err := call(
			post,
			"/detokenize",
			set(encode(object{"model": model.Value(), "skip_special_tokens": false}), "tokens",
				"["+strings.Join(tokens, ",")+"]"),
		)
		if err != nil {
			return "", "", err
		}
		texts[i] = response.Get("prompt").Str + response.Get("text").Str
	}
	return texts[0], texts[1], nil
}

// has reports whether the addition ends with the output. It ignores white space, which templates
// put around their tags, and which some tokenizers do not restore.
func (a *addition) has(p Prefix) bool {
	tags, found := strings.CutSuffix(prefill.Squeeze(a.text), prefill.Squeeze(p.Text))
	return found && strings.Contains(tags, prefill.Squeeze(p.Reasoning)) && (tags == "" || !p.inline)
}

// counter returns the number of tokens in a text, or 0 if the server does not tell.
type counter func(text string) int

// tokenCounter counts on llama.cpp, vLLM and SGLang.
func tokenCounter(model gjson.Result, post prefill.Post) counter {
	return func(text string) int {
		response, _ := call(post, "/tokenize", encode(object{
			"model":              model.Value(),
			"prompt":             text,
			"content":            text,
			"add_special_tokens": false,
		}))
		return int(response.Get("tokens.#").Int())
	}
}

// ollamaCounter has Ollama read a text, because it has no endpoint for tokens.
func (r *Request) ollamaCounter(post prefill.Post) counter {
	return func(text string) int {
		body := encode(object{
			"model":  gjson.GetBytes(r.Body, "model").Value(),
			"prompt": text,
			"raw":    true,
			"stream": false,
		})
		if keep := gjson.GetBytes(r.Body, "keep_alive"); keep.Exists() {
			body = set(body, "keep_alive", keep.Raw)
		}
		response, _ := call(post, "/api/generate",
			set(body, "options", set(loadOptions(gjson.GetBytes(r.Body, "options")), "num_predict", "1")))
		return int(response.Get("prompt_eval_count").Int())
	}
}

// countAdded returns how many tokens a text adds to a prompt, or 0. Alone, it could have other
// tokens.
func countAdded(count counter, prompt, text string) int {
	const context = 64
	end := strings.ToValidUTF8(prompt[max(0, len(prompt)-context):], "")
	if before := count(end); before > 0 || end == "" {
		return max(0, count(end+text)-before)
	}
	return 0
}

// CountOutput has the server count the tokens of output for which no prompt was rendered. It
// returns 0 if the server cannot, or if the number of events is as good.
func (r *Request) CountOutput(p Prefix, server prefill.Server, post prefill.Post) int {
	prompt := "Output:\n"
	output := p.Reasoning + p.Text
	if r.HasPrompt() {
		prompt = gjson.GetBytes(r.Body, "prompt").Str
	}
	switch {
	case server != prefill.Ollama && r.Framing != NDJSON:
		return countAdded(tokenCounter(gjson.GetBytes(r.Body, "model"), post), prompt, output)
	case len(r.stops) == 0 && !strings.ContainsFunc(output, func(c rune) bool { return c > '\x7f' }):
		return 0 // Ollama joins tokens only within a character or a possible stop string
	}
	return countAdded(r.ollamaCounter(post), prompt, output)
}

// isInline reports whether text without reasoning is the model's whole output, with its tags,
// because the server has no reasoning parser. Otherwise the model has not reasoned.
func (r *Request) isInline(text string, s prefill.Support, post prefill.Post) bool {
	switch {
	case r.inlineReasoning:
		return true
	case s.Close == "" || s.Server == prefill.Ollama:
		return false
	case s.Open != "":
		return strings.HasPrefix(strings.TrimSpace(text), strings.TrimSpace(s.Open))
	}
	// The prompt opens the reasoning. With a parser, the first token of a response is therefore
	// never text.
	sample := push(without(r.ProbeFields, []string{"add_generation_prompt", "continue_final_message"}),
		`"messages":[{"role":"user","content":"Hello"}],"max_tokens":1,"stream":true`)
	status, stream, err := post("/v1"+Chat.suffix, []byte(sample))
	if err != nil || status >= 300 {
		return strings.Contains(text, strings.TrimSpace(s.Close))
	}
	for line := range bytes.Lines(stream) {
		if gjson.GetBytes(bytes.TrimPrefix(line, []byte("data:")), "choices.0.delta.content").Str != "" {
			return true
		}
	}
	return false
}

// IsParseError reports whether a server's error says that the model's output does not follow the
// template's syntax. llama.cpp has changed its words for that.
func IsParseError(message string) bool {
	return strings.HasPrefix(message, "Failed to parse input") ||
		strings.HasPrefix(message, "The model produced output that does not match")
}

// IsContextError reports whether a server's error says that the prompt leaves no room in the
// context.
func IsContextError(message string) bool {
	message = strings.ToLower(message)
	for _, words := range []string{"context size", "context length", "maximum model length", "max_model_len"} {
		if strings.Contains(message, words) {
			return true
		}
	}
	return false
}
