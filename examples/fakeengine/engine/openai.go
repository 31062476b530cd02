// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// openai is any server that speaks the OpenAI API and nothing else. Its list of models is answered
// by the process that speaks HTTP, also when the engine behind it hangs (reported:
// azrtydxb/Fastllm-proxy#19, 85 minutes): it is no health check.
var openai = dialect{
	ports: map[string]func(*Engine) http.Handler{apiPort: func(e *Engine) http.Handler {
		mux := http.NewServeMux()
		e.routeOpenAI(mux)
		return mux
	}},
	fail: failOpenAI, grace: 30 * time.Second,
}

// routeOpenAI are the calls that many servers have.
func (e *Engine) routeOpenAI(mux *http.ServeMux) {
	mux.HandleFunc("GET /v1/models", e.serveModels)
	mux.HandleFunc("POST /v1/chat/completions", e.serveChat)
	mux.HandleFunc("POST /v1/completions", e.serveCompletion)
}

// failOpenAI is an error as vLLM and most others write it.
func failOpenAI(w http.ResponseWriter, err error) {
	code := status(err)
	kind := map[int]string{
		http.StatusBadRequest:         "BadRequestError",
		http.StatusNotFound:           "NotFoundError",
		http.StatusServiceUnavailable: "ServiceUnavailableError",
	}[code]
	if kind == "" {
		kind = "InternalServerError"
	}
	writeJSON(w, code, object{"error": object{"message": err.Error(), "type": kind, "param": nil, "code": code}})
}

func (e *Engine) serveModels(w http.ResponseWriter, _ *http.Request) {
	data := []object{}
	for _, m := range e.list(false) {
		card := object{
			"id":       m.name,
			"object":   "model",
			"created":  m.since.Unix(),
			"owned_by": e.cfg.Dialect,
			"root":     m.name,
		}
		if size := e.cfg.Parameters; size > 0 {
			card["meta"] = object{"n_vocab": 256, "n_embd": 64, "n_params": size, "size": 2 * size}
		}
		data = append(data, card)
	}
	writeJSON(w, http.StatusOK, object{"object": "list", "data": data})
}

// completionRequest is the part of a request that means something here.
type completionRequest struct {
	Model         string          `json:"model"`
	Messages      []Message       `json:"messages"`
	Prompt        json.RawMessage `json:"prompt"`
	Stream        bool            `json:"stream"`
	StreamOptions struct {
		IncludeUsage bool `json:"include_usage"`
	} `json:"stream_options"`
	MaxTokens           *int     `json:"max_tokens"`
	MaxCompletionTokens *int     `json:"max_completion_tokens"`
	Temperature         *float64 `json:"temperature"`
	Seed                *uint64  `json:"seed"`
	N                   *int     `json:"n"`
	// AddGenerationPrompt and ContinueFinalMessage are those of vLLM and SGLang.
	AddGenerationPrompt  *bool `json:"add_generation_prompt"`
	ContinueFinalMessage bool  `json:"continue_final_message"`
	// RenderOnly asks Ollama for the prompt instead of a response.
	RenderOnly bool `json:"_debug_render_only"`
}

// content is a string, or a list of parts of which the texts count.
type content string

// UnmarshalJSON takes both.
func (c *content) UnmarshalJSON(b []byte) error {
	var parts []struct{ Text string }
	if err := json.Unmarshal(b, &parts); err != nil {
		return json.Unmarshal(b, (*string)(c))
	}
	var text strings.Builder
	for _, p := range parts {
		text.WriteString(p.Text)
	}
	*c = content(text.String())
	return nil
}

// question is what the request asks, without the text before.
func (c *completionRequest) question() (question, error) {
	q := question{model: c.Model, seed: c.Seed, temperature: c.Temperature}
	if c.N != nil && *c.N != 1 {
		return q, fmt.Errorf("%w: n must be 1", errRequest)
	}
	for _, n := range []*int{c.MaxTokens, c.MaxCompletionTokens} {
		if n == nil {
			continue
		}
		if *n < 1 {
			return q, fmt.Errorf("%w: max_tokens must be at least 1, got %d", errRequest, *n)
		}
		q.limit = *n
	}
	return q, nil
}

func (e *Engine) serveChat(w http.ResponseWriter, r *http.Request) {
	var c completionRequest
	err := readJSON(w, r, &c, false)
	q, wrong := c.question()
	switch {
	case err != nil:
	case wrong != nil:
		err = wrong
	case len(c.Messages) == 0:
		err = fmt.Errorf("%w: messages is empty", errRequest)
	case c.ContinueFinalMessage && (c.AddGenerationPrompt == nil || *c.AddGenerationPrompt):
		err = fmt.Errorf("%w: cannot set both `continue_final_message` and `add_generation_prompt` to True", errRequest)
	}
	if err != nil {
		e.dialect.fail(w, err)
		return
	}
	q.before = e.render(c)
	if c.RenderOnly && e.cfg.Dialect == "ollama" {
		writeRenderedOllama(w, c.Model, q.before)
		return
	}
	e.complete(w, r, q, c, true)
}

func (e *Engine) serveCompletion(w http.ResponseWriter, r *http.Request) {
	var c completionRequest
	err := readJSON(w, r, &c, false)
	q, wrong := c.question()
	if err == nil {
		err = wrong
	}
	if err == nil && json.Unmarshal(c.Prompt, &q.before) != nil {
		err = fmt.Errorf("%w: prompt must be a string", errRequest)
	}
	if err != nil {
		e.dialect.fail(w, err)
		return
	}
	if q.limit == 0 {
		q.limit = 16 // as OpenAI and vLLM have it
	}
	e.complete(w, r, q, c, false)
}

// complete answers both calls.
func (e *Engine) complete(w http.ResponseWriter, r *http.Request, q question, c completionRequest, chat bool) {
	if e.dialect.lazy {
		if err := e.load(e.ctx, q.model); err != nil {
			e.dialect.fail(w, err)
			return
		}
	}
	a, err := e.ask(r, q)
	if err != nil {
		e.dialect.fail(w, err)
		return
	}
	defer func() { a.close(err) }()
	p := pieces{id: "cmpl-" + rand.Text(), created: time.Now().Unix(), model: a.model, chat: chat}
	if c.Stream {
		err = p.stream(w, r, a, c.StreamOptions.IncludeUsage)
		return
	}
	var text string
	if text, err = a.whole(r.Context()); err != nil {
		e.dialect.fail(w, err)
		return
	}
	if n := len(c.Messages); chat && e.dialect.echoes && c.Messages[n-1].Role == "assistant" {
		text = string(c.Messages[n-1].Content) + text
	}
	choice := object{"index": 0, "text": text, "finish_reason": a.reason, "logprobs": nil}
	if chat {
		choice = object{
			"index":         0,
			"message":       object{"role": "assistant", "content": text},
			"finish_reason": a.reason,
			"logprobs":      nil,
		}
	}
	writeJSON(w, http.StatusOK, p.object("", []object{choice}, a))
}

// pieces are the parts of one completion. As in the real servers id and time differ from one
// request to the next also if the text is the same.
type pieces struct {
	id      string
	created int64
	model   string
	chat    bool
}

// object is the answer, or a piece of it if kind is ".chunk".
func (p pieces) object(kind string, choices []object, usage *answer) object {
	name := "text_completion"
	id := p.id
	if p.chat {
		name = "chat.completion" + kind
		id = "chat" + id
	}
	o := object{"id": id, "object": name, "created": p.created, "model": p.model, "choices": choices}
	if usage != nil {
		o["usage"] = object{
			"prompt_tokens":     usage.prompt,
			"completion_tokens": usage.sent,
			"total_tokens":      usage.prompt + usage.sent,
		}
	}
	return o
}

// piece is one event.
func (p pieces) piece(delta object, text string, reason any) object {
	choice := object{"index": 0, "text": text, "finish_reason": reason, "logprobs": nil}
	if p.chat {
		choice = object{"index": 0, "delta": delta, "finish_reason": reason, "logprobs": nil}
	}
	return p.object(".chunk", []object{choice}, nil)
}

// stream sends one event for each token. An error of the engine is an event too, with status 200
// long sent.
func (p pieces) stream(w http.ResponseWriter, r *http.Request, a *answer, usage bool) error {
	out := events(w)
	if p.chat {
		if err := out.json(p.piece(object{"role": "assistant", "content": ""}, "", nil)); err != nil {
			return err
		}
	}
	err := a.each(r.Context(), func(token string) error {
		return out.json(p.piece(object{"content": token}, token, nil))
	})
	if err != nil {
		if r.Context().Err() == nil {
			// The client may be gone.
			_ = out.json(object{
				"error": object{
					"message": err.Error(),
					"type":    "InternalServerError",
					"code":    http.StatusInternalServerError,
				},
			})
			_ = out.text("[DONE]")
		}
		return err
	}
	if err := out.json(p.piece(object{}, "", a.reason)); err != nil {
		return err
	}
	if usage {
		if err := out.json(p.object(".chunk", []object{}, a)); err != nil {
			return err
		}
	}
	return out.text("[DONE]")
}
