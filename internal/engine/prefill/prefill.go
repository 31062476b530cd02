// SPDX-License-Identifier: Apache-2.0

// Package prefill finds out whether a model server continues an unfinished assistant message.
//
// That depends on the server's version, flags and chat template, and a server that starts a new
// message instead still responds with 200. So the server is asked to render sample conversations.
package prefill

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"strings"

	"github.com/tidwall/gjson"
)

// Server is a family of servers, told apart by how they render a prompt.
type Server int

// The values of Support.Server. Unknown could not render a prompt.
const (
	Unknown Server = iota
	LlamaCpp
	VLLM
	TGI
	Ollama
	SGLang
)

// Support is what one server continues with one model. The zero value is nothing. Gates exchange it
// as JSON, so its fields keep their names, and the values of Server their numbers.
type Support struct {
	Server Server
	// Text is set if a message can be continued in its text.
	Text bool
	// Reasoning is set if it can be continued in its reasoning.
	Reasoning bool
	// TextAfterReasoning is set if it can be continued in text that follows reasoning.
	TextAfterReasoning bool
	// KeepsSpace is set if trailing white space reaches the model.
	KeepsSpace bool
	// Open is what the template puts before reasoning. It is empty if the prompt already ends with
	// it, or if the template renders no reasoning.
	Open string
	// Close is what the template puts after reasoning, or empty if it renders none.
	Close string
	// Opener is the end of a prompt that the template omits before a message, which must then begin
	// with it.
	Opener string
	// LosesPrompt is set if the template changes any conversation when a message follows it.
	LosesPrompt bool
	// LosesSystem is set if it does so with a system prompt.
	LosesSystem bool
	// LosesTools is set if it does so with tools.
	LosesTools bool
	// NeedsReasoning is set if the template keeps the prompt only before a message with reasoning,
	// as GLM-4.7's does.
	NeedsReasoning bool
	// LosesReasoning is set if it drops the reasoning of the turn's earlier tool calls, as
	// gpt-oss's does.
	LosesReasoning bool
	// StartsNewTurn is set if llama.cpp continues a final message only with continue_final_message.
	StartsNewTurn bool
	// OtherPrompt is set by a caller that has to convert its request to chat, if that changes the
	// prompt.
	OtherPrompt bool
	// Calls is set by a caller that has run ProbeCalls. Gates do not exchange it.
	Calls CallSyntax `json:"-"`
}

// DoesNotContinue describes a server that renders chat prompts, but always starts a new message.
const DoesNotContinue = "the server or its chat template does not continue an assistant message"

// String describes the result for operators.
func (s Support) String() string {
	switch {
	case s.Server == Unknown:
		return "the server does not render chat prompts, so continuation cannot be verified"
	case !s.Text:
		return DoesNotContinue
	case s.LosesPrompt || s.LosesSystem || s.LosesTools || s.NeedsReasoning || s.LosesReasoning:
		return "continues only some requests, because the chat template changes the prompt of others"
	case s.Reasoning && s.TextAfterReasoning:
		return "continues text and reasoning"
	case s.TextAfterReasoning:
		return "continues text, also after reasoning, but not inside reasoning"
	}
	return "continues text, but not responses with reasoning"
}

// Post sends a JSON request to a path of the server.
type Post func(path string, body []byte) (status int, response []byte, err error)

type object = map[string]any

const sampleText, sampleReasoning, sampleSpace = "Sample reply", "Sample thought", " \n\n"

// Probe checks a server. fields is a JSON object with the model and the other request fields that
// affect rendering. An error means that the result is not known yet.
func Probe(post Post, fields string) (Support, error) {
	const text, reasoning, space = sampleText, sampleReasoning, sampleSpace
	p := newProber(post, fields)
	for server := LlamaCpp; server <= Ollama; server++ {
		prompt := p.render(server, sample{}, message("", text))
		if server == VLLM && p.status != http.StatusNotFound {
			if s := p.probeTokenizer(); s.Server != Unknown {
				return s, p.err
			}
		}
		if prompt == "" {
			continue
		}
		s := Support{Server: server, Text: strings.HasSuffix(prompt, text)}
		if !s.Text {
			return s, nil
		}
		render := func(c sample, last object) string { return p.render(server, c, last) }
		start := render(sample{}, nil)
		both := render(sample{}, message(reasoning, text))
		s.comparePrompts(start, prompt, render)
		s.KeepsSpace = strings.HasSuffix(render(sample{}, message("", text+space)), text+space)
		s.TextAfterReasoning = strings.HasSuffix(both, text) && strings.Contains(both, reasoning) && Keeps(both, start)
		s.Open, s.Close = findTags(start, both)
		if server == LlamaCpp { // only it starts its output parser in the state in which the prefill ends
			s.Reasoning = strings.HasSuffix(render(sample{}, message(reasoning+space, "")), reasoning+space)
			if p.fields["continue_final_message"] != nil {
				p.fields = withoutFlags(p.fields)
				s.StartsNewTurn = !strings.HasSuffix(render(sample{}, message("", text)), text)
			}
		}
		return s, p.err
	}
	return Support{}, p.err
}

// prober sends nothing after its first error.
type prober struct {
	post   Post
	fields object
	// status is that of the latest response.
	status int
	// tokens is the length of the latest prompt that renderTokens has rendered.
	tokens int
	err    error
}

func newProber(post Post, fields string) *prober {
	p := &prober{post: post, fields: object{}}
	for key, value := range gjson.Parse(fields).ForEach {
		p.fields[key.Str] = json.RawMessage(value.Raw)
	}
	return p
}

func message(reasoning, text string) object {
	m := object{"role": "assistant", "content": text}
	if reasoning != "" {
		m["reasoning_content"] = reasoning
		m["reasoning"] = reasoning
		m["thinking"] = reasoning
	}
	return m
}

func withoutFlags(fields object) object {
	fields = maps.Clone(fields)
	delete(fields, "add_generation_prompt")
	delete(fields, "continue_final_message")
	return fields
}

// render returns the prompt for a conversation, or "". last is an assistant message to continue, or
// nil.
func (p *prober) render(server Server, c sample, last object) string {
	request := maps.Clone(p.fields)
	if last == nil {
		request = withoutFlags(request)
	}
	c.addTo(request, server, last)
	switch server {
	case LlamaCpp:
		return p.call("/apply-template", request).Get("prompt").Str
	case VLLM:
		p.call("/tokenize", request) // only to see whether the server has it
		return ""
	case TGI:
		return p.call("/chat_tokenize", request).Get("templated_text").Str
	default:
		// The other options stay, or Ollama would reload the model. A version that ignores the
		// debug field generates one token.
		options := object{}
		raw, _ := request["options"].(json.RawMessage)
		for key, value := range gjson.ParseBytes(raw).Map() {
			options[key] = json.RawMessage(value.Raw)
		}
		options["num_predict"] = 1
		request["options"] = options
		request["stream"] = false
		request["_debug_render_only"] = true
		return p.call("/api/chat", request).Get("_debug_info.rendered_template").Str
	}
}

func (p *prober) call(path string, request object) gjson.Result {
	body, err := json.Marshal(request)
	if p.err != nil || err != nil {
		return gjson.Result{}
	}
	status, response, err := p.post(path, body)
	p.status = status
	switch {
	case err != nil:
		p.err = fmt.Errorf("POST %s: %w", path, err)
	case status == http.StatusOK:
		return gjson.ParseBytes(response)
	case status == http.StatusTooManyRequests, status >= http.StatusBadGateway:
		p.err = fmt.Errorf("POST %s: status %d", path, status) // 500 is how llama.cpp reports a template's error
	}
	return gjson.Result{}
}
