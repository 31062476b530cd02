// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"
)

// Ollama, as of 0.6 and later.
//
// Verified in its source:
//   - GET / says "Ollama is running" whatever the model does: it lives in another process, the
//     runner.
//   - No model is in memory at first. A request loads it; one without a prompt does only that, and
//     unloads it with keep_alive 0. /api/ps has those in memory, with their digest.
//   - There are no metrics.
//   - 0.24.0 answers one request at a time, unless told otherwise; -slots 1 plays that.
//   - SIGTERM cuts streams.
//   - More than 512 waiting requests are refused with 503.
//   - When the runner has died its requests fail, and the next one starts another. /api/ps shows
//     nothing of it.
//   - When the runner hangs, the next request waits for 10 s, and for the end of the others, and
//     starts another.
//   - /api/ps has models that are still being loaded. The time at which a model expires is set when
//     the last of its requests ends, and moves along with the clock before there was one.
//   - A load ends with the request that has asked for it.
//   - In 0.24.0 (an option here) a load whose runner has died gets no answer.
//   - From 0.32.4 on (an option here) /api/ps waits for a model that is being loaded, and for those
//     10 s.
//   - Answers are streams of JSON lines unless stream is false.
//
// Reported: it is "running" while generate gets no answer (#1378).
var ollama = dialect{
	ports: map[string]func(*Engine) http.Handler{apiPort: routeOllama},
	fail:  failOllama, early: true, lazy: true, goesOn: true, queue: 512, options: []string{ollamaMute, ollamaWaits},
}

const (
	// ollamaMute is a release that does not say that a load has failed.
	ollamaMute = "0.24.0"
	// ollamaWaits is the release since which /api/ps waits.
	ollamaWaits = "0.32.4"
	// ollamaPing is how long a runner may take to answer before it is replaced.
	ollamaPing = 10 * time.Second
	// ollamaKeeps is how long a model stays in memory without a request.
	ollamaKeeps = 5 * time.Minute
)

func failOllama(w http.ResponseWriter, err error) {
	text := err.Error()
	switch {
	case errors.Is(err, errFull):
		text = "server busy, please try again.  maximum pending requests exceeded"
	case errors.Is(err, errUnknown):
		text = "model not found, try pulling it first"
	case errors.Is(err, errDead), errors.Is(err, errLoad), errors.Is(err, errBroken):
		text = "llama runner process has terminated: " + text
	}
	writeJSON(w, status(err), object{"error": text})
}

func routeOllama(e *Engine) http.Handler {
	mux := http.NewServeMux()
	e.routeOpenAI(mux)
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) {
		writeText(w, http.StatusOK, "Ollama is running")
	})
	mux.HandleFunc("GET /api/version", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, object{"version": "0.6.8"})
	})
	mux.HandleFunc("GET /api/ps", e.loadedOllama)
	mux.HandleFunc("GET /api/tags", func(w http.ResponseWriter, _ *http.Request) {
		out := []object{}
		for _, m := range e.list(true) {
			out = append(out, object{"name": m.name, "model": m.name, "digest": m.digest, "size": 1 << 30})
		}
		writeJSON(w, http.StatusOK, object{"models": out})
	})
	mux.HandleFunc("POST /api/generate", e.serveOllama)
	mux.HandleFunc("POST /api/chat", e.serveOllama)
	return mux
}

// loadedOllama has the models in memory, and those on their way there.
func (e *Engine) loadedOllama(w http.ResponseWriter, r *http.Request) {
	if e.has(ollamaWaits) && e.core.until(r.Context(), func() bool {
		for _, m := range e.core.models {
			if m.place == coming || m.pinged {
				return false
			}
		}
		return true
	}) != nil {
		return
	}
	out := []object{}
	e.core.read(func() {
		for _, name := range e.cfg.Models {
			m := e.core.models[name]
			if m.place != inMemory && m.place != coming {
				continue
			}
			idle := m.idle
			if idle.IsZero() {
				idle = time.Now()
			}
			out = append(out, object{
				"name":       name,
				"model":      name,
				"digest":     e.digest(name),
				"size":       1 << 30,
				"size_vram":  1 << 30,
				"expires_at": idle.Add(ollamaKeeps),
			})
		}
	})
	writeJSON(w, http.StatusOK, object{"models": out})
}

// ollamaRequest is that of /api/generate and of /api/chat.
type ollamaRequest struct {
	Model     string    `json:"model"`
	Prompt    string    `json:"prompt"`
	Messages  []Message `json:"messages"`
	Stream    *bool     `json:"stream"`
	KeepAlive any       `json:"keep_alive"`
	Options   struct {
		Predict     int      `json:"num_predict"`
		Seed        *uint64  `json:"seed"`
		Temperature *float64 `json:"temperature"`
	} `json:"options"`
	RenderOnly bool `json:"_debug_render_only"`
	Raw        bool `json:"raw"`
}

func (e *Engine) serveOllama(w http.ResponseWriter, r *http.Request) {
	var c ollamaRequest
	if err := readJSON(w, r, &c, false); err != nil {
		failOllama(w, err)
		return
	}
	chat := r.URL.Path == "/api/chat"
	empty := c.Prompt == "" && len(c.Messages) == 0
	if never := fmt.Sprint(c.KeepAlive); empty && (never == "0" || never == "0s") {
		if !e.unload(c.Model) {
			failOllama(w, errUnknown)
			return
		}
		writeJSON(w, http.StatusOK, pieceOllama(c.Model, "", chat, "unload"))
		return
	}
	if err := e.runner(r.Context(), c.Model); err != nil {
		failOllama(w, err)
		return
	}
	defer e.core.locked(func() {
		m := e.core.models[c.Model]
		m.busy--
		if m.busy == 0 {
			m.idle = time.Now()
		}
	})
	if empty {
		writeJSON(w, http.StatusOK, pieceOllama(c.Model, "", chat, "load"))
		return
	}
	before := "<|user|>" + c.Prompt + "<|end|><|assistant|>"
	if chat {
		before = Chat(c.Messages, true)
	} else if c.Raw {
		before = c.Prompt
	}
	if c.RenderOnly {
		writeRenderedOllama(w, c.Model, before)
		return
	}
	a, err := e.ask(r, question{
		model:       c.Model,
		before:      before,
		limit:       max(c.Options.Predict, 0),
		seed:        c.Options.Seed,
		temperature: c.Options.Temperature,
	})
	if err != nil {
		failOllama(w, err)
		return
	}
	defer func() { a.close(err) }()
	last := func(text string) object {
		o := pieceOllama(c.Model, text, chat, a.reason)
		o["prompt_eval_count"] = a.prompt
		o["eval_count"] = a.sent
		return o
	}
	if c.Stream == nil || *c.Stream {
		out := lines(w)
		err = a.each(r.Context(), func(token string) error { return out.json(pieceOllama(c.Model, token, chat, "")) })
		switch {
		case err == nil:
			err = out.json(last(""))
		case !ended(err):
			_ = out.json(object{"error": err.Error()}) // the client may be gone
		}
		return
	}
	var text string
	if text, err = a.whole(r.Context()); err != nil {
		failOllama(w, err)
		return
	}
	writeJSON(w, http.StatusOK, last(text))
}

// runner makes sure that a process has the model in memory, and counts the request among its own.
// One that has died is replaced, and one that hangs after a while, when its other requests have
// ended.
func (e *Engine) runner(ctx context.Context, name string) error {
	f := &e.core.fault
	m := e.core.models[name]
	if m == nil {
		return errUnknown
	}
	e.core.locked(func() {
		if f.Dead {
			f.Dead = false
			m.place = onDisk
		}
		m.pinged = m.place == inMemory && f.Hang != ""
	})
	defer e.core.locked(func() { m.pinged = false })
	ping, cancel := context.WithTimeout(ctx, e.hurried(ollamaPing))
	defer cancel()
	if e.core.until(ping, func() bool { return f.Hang == "" }) != nil {
		if err := e.core.until(ctx, func() bool { return ctx.Err() == nil && m.busy == 0 }); err != nil {
			return err
		}
		e.core.locked(func() {
			f.Hang = ""
			m.place = onDisk
		})
	}
	if err := e.load(ctx, name); err != nil { // it ends with the request, unlike elsewhere
		if errors.Is(err, errLoad) && e.has(ollamaMute) {
			<-ctx.Done()
		}
		return err
	}
	e.core.locked(func() { m.busy++ })
	return nil
}

// pieceOllama is one line; with a reason it is the last.
func pieceOllama(model, text string, chat bool, reason string) object {
	o := object{"model": model, "created_at": time.Now().UTC(), "done": reason != ""}
	if chat {
		o["message"] = object{"role": "assistant", "content": text}
	} else {
		o["response"] = text
	}
	if reason != "" {
		o["done_reason"] = reason
	}
	return o
}
