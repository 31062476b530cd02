// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/servers/prefill"
)

// Continuation is the request for the rest of a response.
//
// llama.cpp and Ollama continue in each of their APIs. For vLLM and SGLang, it takes a detour:
//
//	           vLLM, reasoning   vLLM, text   SGLang
//	Chat       completions       itself       itself, with tags
//	Responses  completions       itself       chat, with tags
//	Messages   completions       chat         chat, with tags
//
// vLLM's completions only finish the reasoning. A second Continuation then asks for the text.
type Continuation struct {
	Body []byte
	// Via is the API of Body, or nil if it is the client's.
	Via *Dialect
	// Tokens is how many tokens of the output Body has as input. If they exhaust the request, Body is empty.
	Tokens int
	// Replay is set in place of the rest if the output is only tags, which the server has to generate again.
	Replay bool
}

// Path returns the path of a detour, or "".
func (c Continuation) Path() string {
	if c.Via == nil {
		return ""
	}
	return "/v1" + c.Via.suffix
}

var otherPrompt = &Obstacle{CauseServer, "the server renders a different prompt for the request as a chat request"}

// usesTags reports whether a server needs the reasoning of this request as raw text.
func (r *Request) usesTags(s prefill.Support) bool {
	return r.toChat != nil && (s.Server == prefill.VLLM || s.Server == prefill.SGLang)
}

// detourSupport narrows a server's support for chat to the detours that this request can take.
func (r *Request) detourSupport(s prefill.Support) prefill.Support {
	// vLLM's completions take no images, and have logprobs in another format.
	if s.Server == prefill.VLLM && (r.logprobs || r.content().media || r.content().specialTools) {
		s.Reasoning = false
	}
	return s
}

// Conversion returns "" unless a server continues this request's text only as a chat request. The
// result is then equal for requests with the same kinds of content, which convert equally well.
func (r *Request) Conversion(s prefill.Support) string {
	if !s.Text || !r.usesTags(s) || r.Dialect == Chat || r.Dialect == Responses && s.Server == prefill.VLLM {
		return ""
	}
	return r.suffix + " " + r.content().kinds
}

// CheckConversion returns an Obstacle if the server renders another prompt for the request as a chat request.
func (r *Request) CheckConversion(s prefill.Support, post prefill.Post) error {
	_, _, err := r.sameAsChat(s, post)
	return err
}

// Continuation returns the request for the output that follows p. post reaches the next server,
// which has the probed support.
func (r *Request) Continuation(p Prefix, probed prefill.Support, post prefill.Post) (c Continuation, err error) {
	var body string
	switch {
	case r.usesTags(probed):
		body, c.Via, err = r.extendWithTags(&p, probed, post)
	case r.inlineReasoning && probed.Server == prefill.LlamaCpp && p.Reasoning == "":
		body, err = extendInline(string(r.Body), p, post)
		c.Replay = body == ""
	default:
		body, err = r.extend(r, p, post)
	}
	for _, path := range limits {
		if r.Options != "" {
			path = r.Options + "." + path
		}
		if gjson.Get(body, path).Int() > 0 { // llama.cpp and Ollama take -1 for no limit
			body = shift(body, path, -p.Tokens)
		}
	}
	c.Body, c.Tokens = []byte(body), p.Tokens
	return c, err
}

// extendWithTags is extend for vLLM and SGLang. It replaces p.Tokens with the server's count.
func (r *Request) extendWithTags(p *Prefix, s prefill.Support, post prefill.Post) (body string, via *Dialect, err error) {
	reasons := p.Text == "" && !p.Answering
	if s.Server == prefill.VLLM && p.Reasoning != "" && strings.TrimSpace(p.Text) == "" {
		p.Text = "" // a template would strip it, and then fail to find the message
	}
	raw := rawOutput(*p, s, reasons)
	output, err := call(post, "/tokenize", encode(object{"model": gjson.GetBytes(r.Body, "model").Value(), "prompt": raw, "add_special_tokens": false}))
	if err != nil {
		return "", nil, err
	}
	if p.Tokens = cmp.Or(int(output.Get("count").Int()), p.Tokens); r.Exhausted(p.Tokens) {
		p.Tokens = r.limit
		return "", nil, nil
	}
	if p.Answering = !reasons; s.Server == prefill.VLLM && p.Answering && r.Dialect == Chat {
		return extendChat(string(r.Body), *p), nil, nil
	} else if s.Server == prefill.VLLM && p.Answering && r.Dialect == Responses {
		return withItems(string(r.Body), *p, object{"id": "rs_0"}, object{"id": "msg_0"}), nil, nil
	}
	body, prompt := string(r.Body), gjson.Result{}
	if r.Dialect != Chat || s.Server == prefill.VLLM {
		if body, prompt, err = r.sameAsChat(s, post); err != nil {
			return "", nil, err
		}
		via = Chat
	}
	switch {
	case s.Server == prefill.SGLang:
		return set(withMessage(body, object{"role": "assistant", "content": raw}), "continue_final_message", "true"), via, nil
	case reasons:
		return reasoningRequest(body, prompt, output, s), Completions, nil
	}
	return extendChat(body, *p), via, nil
}

// rawOutput returns output as the model generated it.
func rawOutput(p Prefix, s prefill.Support, reasons bool) string {
	if reasons {
		// vLLM returns its whole prompt as output if that ends in half a character, and takes this
		// character for one.
		return join(s.Open, strings.TrimRight(p.Reasoning, string(unicode.ReplacementChar)))
	}
	// Without reasoning, the model has either closed it at once, or the server does not parse it.
	if opening := strings.TrimSpace(s.Open); p.Reasoning == "" && (opening == "" || strings.HasPrefix(strings.TrimSpace(p.Text), opening)) {
		return p.Text
	}
	return join(join(join(s.Open, p.Reasoning), s.Close), p.Text)
}

// join concatenates a tag and output. Some parsers pass on the white space around a tag, which is
// then in both.
func join(a, b string) string {
	for n := len(b) - len(strings.TrimLeft(b, " \n")); n > 0; n-- {
		if strings.HasSuffix(a, b[:n]) {
			return a + b[n:]
		}
	}
	return a + b
}

// chatOnly are the fields of a chat request that completions lack or read differently.
var chatOnly = strings.Fields(`messages tools tool_choice parallel_tool_calls response_format documents chat_template_kwargs reasoning_effort
	add_generation_prompt continue_final_message logprobs top_logprobs max_completion_tokens min_tokens stream_options include_stop_str_in_output`)

// reasoningRequest asks vLLM's completions for the rest of the reasoning. prompt and output are
// responses of /tokenize. Because output was whole characters, its tokens cannot end inside one.
func reasoningRequest(chat string, prompt, output gjson.Result, s prefill.Support) string {
	limit := prompt.Get("max_model_len").Int() - prompt.Get("count").Int() // the default would be 16
	for _, name := range []string{"max_tokens", "max_completion_tokens"} {
		if n := gjson.Get(chat, name).Int(); n > 0 {
			limit = min(limit, n)
		}
	}
	body := set(without(chat, chatOnly), "prompt", push(prompt.Get("tokens").Raw, strings.Trim(output.Get("tokens").Raw, "[]")))
	body = set(body, "stream_options", `{"include_usage":true,"continuous_usage_stats":true}`)
	body = set(set(body, "stop", encode(strings.TrimSpace(s.Close))), "skip_special_tokens", "false")
	return set(body, "max_tokens", strconv.FormatInt(limit, 10))
}

// sameAsChat returns a chat request for which the server renders as many tokens as for the client's
// request, and its response from /tokenize.
func (r *Request) sameAsChat(s prefill.Support, post prefill.Post) (chat string, prompt gjson.Result, err error) {
	if s.Server == prefill.SGLang && r.Dialect == Responses && gjson.Get(r.tools, `#(type=="custom")`).Exists() {
		return "", prompt, otherPrompt // SGLang describes these tools in its own words, and renders no Responses prompt
	}
	want, err := r.countInput(post)
	if err != nil {
		return "", prompt, err
	}
	var tried []string
	for _, style := range chatStyles(s.Server) {
		if chat = r.toChat(gjson.ParseBytes(r.Body), style); slices.Contains(tried, chat) {
			continue
		}
		tried = append(tried, chat)
		// A template may refuse one style, and accept the next.
		prompt, err = call(post, "/tokenize", unstreamed(chat))
		got := prompt.Get("count").Int()
		if err == nil && got != want && r.Dialect == Responses && r.content().media {
			got, err = Chat.Parse([]byte(chat)).countInput(post) // SGLang expands an image only when it generates
		}
		if err == nil && got == want {
			return chat, prompt, nil
		} else if err != nil && !IsObstacle(err) {
			return "", prompt, err
		}
	}
	return "", prompt, otherPrompt
}

// countInput has the server count the tokens of the client's request.
func (r *Request) countInput(post prefill.Post) (int64, error) {
	path, body := "/v1/messages/count_tokens", string(r.Body)
	if r.Dialect != Messages {
		// This also fills the prefix cache for the continuation.
		path, body = "/v1"+r.suffix, unstreamed(string(r.CountRequest()))
	}
	response, err := call(post, path, body)
	return max(response.Get("input_tokens").Int(), response.Get("usage.input_tokens").Int(), response.Get("usage.prompt_tokens").Int()), err
}

func unstreamed(request string) string { return without(request, []string{"stream", "stream_options"}) }

// call returns an Obstacle if the server refuses a request, and another error if it is worth a retry.
func call(post prefill.Post, path, body string) (gjson.Result, error) {
	status, response, err := post(path, []byte(body))
	switch {
	case err != nil:
		return gjson.Result{}, fmt.Errorf("POST %s: %w", path, err)
	case status == http.StatusTooManyRequests, status >= http.StatusBadGateway:
		return gjson.Result{}, fmt.Errorf("POST %s: status %d", path, status)
	case status != http.StatusOK:
		return gjson.Result{}, &Obstacle{CauseServer, fmt.Sprintf("the server responds to POST %s with status %d", path, status)}
	}
	return gjson.ParseBytes(response), nil
}
