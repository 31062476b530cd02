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

	"github.com/hastate/hastate/internal/engine/prefill"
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
// vLLM's completions only finish the reasoning. A second Continuation then asks for the text. They
// also continue text if the chat template would change the prompt, and the text needs no parser.
type Continuation struct {
	Body []byte
	// Via is the API of Body, or nil if it is the client's.
	Via *Dialect
	// Reasoning is set if Body asks only for the rest of the reasoning, and is the track on which
	// the client gets that. StopLag then replaces the request's.
	Reasoning string
	StopLag   int
	// Tokens is how many tokens of the output Body has as input. If they exhaust the request, Body
	// is empty.
	Tokens int
	// Replay is set in place of the rest if the output is only tags, which the server has to
	// generate again.
	Replay bool

	// stops is set together with Reasoning.
	stops reasoningStops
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

// takesTokens reports whether vLLM's completions can generate the request's text. They have no tool
// parser.
func (r *Request) takesTokens(s prefill.Support) bool {
	return s.Server == prefill.VLLM && r.toChat != nil && !r.Tools && !r.logprobs && !r.content().media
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
	native := r.Dialect == Chat || (r.Dialect == Responses && s.Server == prefill.VLLM)
	if !s.Text || !r.usesTags(s) || native {
		return ""
	}
	return r.suffix + " " + r.content().kinds
}

// CheckConversion returns an Obstacle if the server renders another prompt for the request as a
// chat request.
func (r *Request) CheckConversion(s prefill.Support, post prefill.Post) error {
	_, _, err := r.sameAsChat(s, post)
	return err
}

// Continuation returns the request for the output that follows p. post reaches the next server,
// which has the probed support.
func (r *Request) Continuation(p Prefix, probed prefill.Support, post prefill.Post) (c Continuation, err error) {
	if r.HasPrompt() {
		var body string
		body, err = r.extend(string(r.Body), p, post)
		c.Tokens = r.CountOutput(p, probed.Server, post)
		c.Body = []byte(body)
	} else {
		p.inline = p.Reasoning == "" && !r.continuesFinal(probed) && r.isInline(p.Text, probed, post)
		switch {
		case len(p.Calls) > 0:
			c, err = r.continueCalls(p, probed, post)
		case r.usesTags(probed):
			c, err = r.extendWithTags(p, probed, post)
		default:
			c, err = r.extendConversation(p, probed, post)
		}
	}
	c.Tokens = cmp.Or(c.Tokens, p.Tokens)
	if err != nil || c.Replay {
		return c, err
	}
	if r.Exhausted(c.Tokens) {
		return Continuation{Tokens: r.limit}, nil
	}
	if c.Via == Completions { // it has its limit
		return c, nil
	}
	body := string(c.Body)
	for _, path := range limits {
		if r.Options != "" {
			path = r.Options + "." + path
		}
		if gjson.Get(body, path).Int() > 0 { // llama.cpp and Ollama take -1 for no limit
			body = shift(body, path, -c.Tokens)
		}
	}
	c.Body = []byte(body)
	return c, nil
}

// withOutput is extend for a conversation in the API of d.
func (r *Request) withOutput(d *Dialect, request string, p Prefix, s prefill.Support) string {
	if p.Reasoning == "" && !r.continuesFinal(s) && (p.inline || s.Close == "" || s.Open != "") {
		p.Text = s.Opener + p.Text
	}
	request, p = r.reopened(request, d.Input[0], p, s)
	switch {
	case s.Server == prefill.SGLang:
		return set(withMessage(request, object{"role": "assistant", "content": p.Text}), "continue_final_message",
			"true")
	case s.Server == prefill.VLLM && d == Responses:
		return withItems(request, p, object{"id": "rs_0"}, object{"id": "msg_0"})
	}
	request, _ = d.extend(request, p, nil) // only that of a prompt can fail
	if s.Server == prefill.LlamaCpp && d == Chat && p.Answering && p.Text == "" {
		request = set(request, "continue_final_message", `"content"`)
	}
	return request
}

// verify has the server render a chat request with and without the output. It returns an Obstacle
// unless the one prompt is the other followed by the output. The addition is nil if the server does
// not tell.
func (r *Request) verify(chat string, p Prefix, s prefill.Support, post prefill.Post) (*addition, error) {
	added, err := compare(s.Server, chat, r.withOutput(Chat, chat, p, s), post)
	if added != nil && !added.has(p) {
		return nil, changedPrompt
	}
	return added, err
}

// asChat converts the request to one with the same prompt.
func (r *Request) asChat(style chatStyle, s prefill.Support) string {
	chat := r.toChat(gjson.ParseBytes(r.Body), style)
	if s.Server == prefill.VLLM && r.continuesFinal(s) {
		return continueFinalMessage(chat)
	}
	return chat
}

// extendConversation continues in the client's API. Only llama.cpp renders any request: for the
// others, the probe has compared sample prompts.
func (r *Request) extendConversation(p Prefix, s prefill.Support, post prefill.Post) (c Continuation, err error) {
	var added *addition
	if s.Server == prefill.LlamaCpp && r.toChat != nil {
		if p.inline {
			var ok bool
			if p, ok = splitInline(p, s); !ok || p.Answering && p.Text == "" && r.Dialect != Chat {
				return Continuation{Replay: true}, nil
			}
		}
		if added, err = r.verify(r.asChat(chatStyle{oneSystem: true}, s), p, s, post); err != nil {
			return c, err
		}
	}
	if added != nil {
		if tags, found := strings.CutSuffix(added.text, p.Text); found && p.Reasoning == "" && s.Open != "" {
			// The server adds them, whether or not the model has.
			added.before += tags
			added.text = p.Text
		}
		c.Tokens = countAdded(tokenCounter(gjson.GetBytes(r.Body, "model"), post), added.before, added.text)
	} else if s.Server == prefill.Ollama {
		c.Tokens = r.CountOutput(p, s.Server, post)
	}
	c.Body = []byte(r.withOutput(r.Dialect, string(r.Body), p, s))
	return c, nil
}

// extendWithTags continues on vLLM and SGLang.
func (r *Request) extendWithTags(p Prefix, s prefill.Support, post prefill.Post) (c Continuation, err error) {
	reasons := p.Text == "" && !p.Answering
	if s.Server == prefill.VLLM && p.Reasoning != "" && strings.TrimSpace(p.Text) == "" {
		p.Text = "" // a template would strip it, and then fail to find the message
	}
	raw := p.Text
	if !p.inline && !r.continuesFinal(s) {
		raw = rawOutput(p, s, reasons)
	}
	if s.Server == prefill.VLLM && reasons {
		return r.fromTokens(raw, Reasoning, s, post)
	}
	p.Answering = !reasons
	if s.Server == prefill.SGLang {
		p = Prefix{Text: raw, inline: true}
	}
	chat := r.asChat(chatStyle{}, s)
	body := string(r.Body)
	api := r.Dialect
	if r.Conversion(s) != "" {
		if chat, _, err = r.sameAsChat(s, post); err != nil {
			return c, err
		}
		api = Chat
		body = chat
		c.Via = Chat
	}
	added, err := r.verify(chat, p, s, post)
	// A template may put a space before a message, which the model has written itself.
	addsSpace := added != nil &&
		added.text != p.Text &&
		strings.TrimLeft(added.text, " ") == strings.TrimLeft(p.Text, " ")
	refusesInline := IsObstacle(err) && p.inline && s.Server == prefill.VLLM && s.Close != ""
	switch {
	case (IsObstacle(err) || addsSpace) && r.takesTokens(s) && (p.Reasoning == "" || s.Close != ""):
		return r.fromTokens(raw, "", s, post)
	case refusesInline && strings.Contains(raw, strings.TrimSpace(s.Close)):
		p, _ = splitInline(p, s)
		added, err = r.verify(chat, p, s, post)
	case refusesInline && !p.Stepped && r.Support(s).Reasoning:
		return r.fromTokens(raw, Text, s, post) // templates take the output once its reasoning is closed
	}
	if err != nil {
		return c, err
	}
	body = r.withOutput(api, body, p, s)
	if added != nil && r.needsGrammarForText(raw, s) {
		body = withoutThinking(body, added.prompt)
	}
	c.Body = []byte(body)
	if added != nil {
		c.Tokens = added.tokens
	} else {
		c.Tokens = tokenCounter(gjson.Get(body, "model"), post)(raw)
	}
	return c, nil
}

// needsGrammarForText reports whether SGLang may expect reasoning after raw output that has closed it. With
// tools, it can have a grammar for the whole response. That begins inside the reasoning which the prompt has
// opened, and so forbids calls and the end of the response.
func (r *Request) needsGrammarForText(raw string, s prefill.Support) bool {
	promptOpens := s.Open == "" && s.Close != ""
	closed := strings.Contains(raw, strings.TrimSpace(s.Close))
	return s.Server == prefill.SGLang && r.Tools && promptOpens && closed && !r.content().media
}

// withoutThinking tells SGLang that no reasoning follows. That would change the prompt, so it gets the tokens.
func withoutThinking(chat, prompt string) string {
	arguments := "{}"
	if given := gjson.Get(chat, "chat_template_kwargs"); given.IsObject() {
		arguments = given.Raw
	}
	chat = set(chat, "chat_template_kwargs", set(arguments, "enable_thinking", "false"))
	return set(chat, "input_ids", prompt)
}

// rawOutput returns parsed output as the model generated it.
func rawOutput(p Prefix, s prefill.Support, reasons bool) string {
	if reasons {
		return join(s.Open, p.Reasoning)
	}
	return join(join(join(s.Open, p.Reasoning), s.Close), p.Text) // without reasoning, the model has closed it at once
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
var chatOnly = strings.Fields(
	`messages tools tool_choice parallel_tool_calls response_format documents chat_template_kwargs reasoning_effort
	add_generation_prompt continue_final_message logprobs top_logprobs max_completion_tokens min_tokens stream_options`,
)

// fromTokens asks vLLM's completions for what follows the tokens of the prompt and of the raw
// output: the rest of the text, or with a track for Continuation.Reasoning, of the reasoning.
func (r *Request) fromTokens(raw, reasoning string, s prefill.Support, post prefill.Post) (c Continuation, err error) {
	chat, prompt, err := r.sameAsChat(s, post)
	if err != nil {
		return c, err
	}
	// vLLM returns its whole prompt as output if that ends in half a character, and takes this
	// character for one.
	raw = strings.TrimRight(raw, string(unicode.ReplacementChar))
	tokens, count, err := appendTokens(prompt, raw, chat, post)
	if err != nil {
		return c, err
	}
	c.Via = Completions
	c.Reasoning = reasoning
	c.Tokens = count
	limit := int(prompt.Get("max_model_len").Int() - prompt.Get("count").Int()) // the default would be 16
	limit = min(limit, cmp.Or(r.limit, limit)) - c.Tokens
	if limit <= 0 {
		return c, nil
	}
	body := set(without(chat, chatOnly), "prompt", tokens)
	body = set(body, "stream_options", `{"include_usage":true,"continuous_usage_stats":true}`)
	if reasoning != "" {
		body, err = c.stopAtTag(body, strings.TrimSpace(s.Close), post)
		if err != nil {
			return c, err
		}
	}
	c.Body = []byte(set(body, "max_tokens", strconv.Itoa(limit)))
	return c, nil
}

// appendTokens returns the list of the tokens of a chat request's prompt and of raw output, and how
// many the output has. prompt is a response from /tokenize.
func appendTokens(prompt gjson.Result, raw, chat string, post prefill.Post) (list string, added int, err error) {
	output, err := call(post, "/tokenize", encode(object{
		"model":              gjson.Get(chat, "model").Value(),
		"prompt":             raw,
		"add_special_tokens": false,
	}))
	list = push(prompt.Get("tokens").Raw, strings.Trim(output.Get("tokens").Raw, "[]"))
	return list, int(output.Get("count").Int()), err
}

// sameAsChat returns a chat request for which the server renders as many tokens as for the client's
// request, and its response from /tokenize.
func (r *Request) sameAsChat(s prefill.Support, post prefill.Post) (chat string, prompt gjson.Result, err error) {
	if s.Server == prefill.SGLang && r.Dialect == Responses && gjson.Get(r.tools, `#(type=="custom")`).Exists() {
		return "", prompt, otherPrompt // SGLang describes these tools in its own words, and renders no Responses prompt
	}
	if r.Dialect == Chat {
		prompt, err = tokenizeChat(s.Server, string(r.Body), post)
		return string(r.Body), prompt, err
	}
	want, err := r.countInput(post)
	if err != nil {
		return "", prompt, err
	}
	var tried []string
	for _, style := range chatStyles(s.Server) {
		if chat = r.asChat(style, s); slices.Contains(tried, chat) {
			continue
		}
		tried = append(tried, chat)
		// A template may refuse one style, and accept the next.
		prompt, err = tokenizeChat(s.Server, chat, post)
		got := cmp.Or(prompt.Get("count").Int(), prompt.Get("tokens.#").Int())
		if err == nil && got != want && r.Dialect == Responses && r.content().media {
			got, err = Chat.Parse([]byte(chat)).countInput(post) // SGLang expands an image only when it generates
		}
		if err == nil && got == want {
			return chat, prompt, nil
		}
		if err != nil && !IsObstacle(err) {
			return "", prompt, err
		}
	}
	return "", prompt, otherPrompt
}

// tokenizeChat returns the response from /tokenize for the prompt of a chat request.
func tokenizeChat(server prefill.Server, chat string, post prefill.Post) (gjson.Result, error) {
	if server != prefill.LlamaCpp {
		return call(post, "/tokenize", unstreamed(chat))
	}
	rendered, err := call(post, "/apply-template", unstreamed(chat))
	if err != nil {
		return rendered, err
	}
	return call(post, "/tokenize", encode(object{
		"model":       gjson.Get(chat, "model").Value(),
		"content":     rendered.Get("prompt").Str,
		"add_special": true,
	}))
}

// countInput has the server count the tokens of the client's request.
func (r *Request) countInput(post prefill.Post) (int64, error) {
	path := "/v1/messages/count_tokens"
	body := string(r.Body)
	if r.Dialect != Messages {
		// This also fills the prefix cache for the continuation.
		path = "/v1" + r.suffix
		body = unstreamed(string(r.CountRequest()))
	}
	response, err := call(post, path, body)
	return max(response.Get("input_tokens").Int(), response.Get("usage.input_tokens").Int(),
		response.Get("usage.prompt_tokens").Int()), err
}

func unstreamed(request string) string { return without(request, []string{"stream", "stream_options"}) }

// call returns an Obstacle if the server refuses a request, and another error if it is worth a
// retry.
func call(post prefill.Post, path, body string) (gjson.Result, error) {
	status, response, err := post(path, []byte(body))
	switch {
	case err != nil:
		return gjson.Result{}, fmt.Errorf("POST %s: %w", path, err)
	case status == http.StatusTooManyRequests, status >= http.StatusBadGateway:
		return gjson.Result{}, fmt.Errorf("POST %s: status %d", path, status)
	case status != http.StatusOK:
		return gjson.Result{}, &Obstacle{
			CauseServer,
			fmt.Sprintf("the server responds to POST %s with status %d", path, status),
		}
	}
	return gjson.ParseBytes(response), nil
}
