// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"time"
)

// question is what a request asks of the engine.
type question struct {
	// model is its name; empty: the one in memory.
	model string
	// before is the text that the answer follows.
	before string
	// limit is the number of tokens; 0: until the text ends.
	limit int
	// seed of the sampling; nil: a random one. It does not count at temperature 0.
	seed        *uint64
	temperature *float64
}

// answer is a request that the engine works on.
type answer struct {
	e      *Engine
	record *Request
	task   *task
	model  string
	text   []string
	// reason is why it ends: length or stop, or abort.
	reason string
	sent   int
	// prompt is the length of the question in tokens.
	prompt int
}

// maxTokens bounds an answer.
const maxTokens = 1 << 17

// ask gives a question to the engine. The answer must be closed.
func (e *Engine) ask(r *http.Request, q question) (*answer, error) {
	if q.model == "" || e.dialect.one {
		q.model = e.current().name
	}
	a := &answer{
		e:      e,
		record: e.ledger.begin(r, q.model, q.before),
		model:  q.model,
		reason: "length",
		prompt: tokens(q.before),
	}
	if q.limit < 0 || q.limit > maxTokens {
		return nil, a.refuse(errRequest)
	}
	s := sampling{greedy: q.temperature != nil && *q.temperature == 0, limit: q.limit, seed: rand.Uint64()}
	if q.seed != nil {
		s.seed = *q.seed
	}
	a.text = say(q.model, q.before, s)
	if q.limit == 0 {
		a.reason = "stop"
	}
	a.task = &task{prompt: a.prompt, want: len(a.text), news: make(chan struct{}, 1)}
	var err error
	asleep := false
	e.core.locked(func() {
		e.core.fault.Sleep = e.core.fault.Sleep && !e.dialect.wakes
		a.task.broken = e.core.fault.breaks(q.model)
		m := e.core.models[q.model]
		switch {
		case e.core.closing:
			err = errClosing
		case e.core.fault.Dead:
			err = errDead
		case m == nil:
			err = errUnknown
		case e.core.fault.Sleep:
			asleep = true
		case m.place != inMemory:
			err = errLoading
		case !e.core.sched.add(a.task):
			err = errFull
		}
	})
	if asleep {
		// The weights are gone from under the engine (reported for vLLM: #14311, #15483).
		e.cfg.Logger.Error("fake engine: a request to an engine that sleeps", "path", r.URL.Path)
		e.ledger.end(a.record, StateFailed, 0)
		e.cut(ErrCrashed)
		return nil, errDead
	}
	if err != nil {
		return nil, a.refuse(err)
	}
	if a.task.broken {
		// It fails when the engine comes to it.
		_, err := a.next(r.Context())
		if err == nil || errors.Is(err, io.EOF) {
			err = errBroken
		}
		a.close(err)
		return nil, err
	}
	return a, nil
}

func (a *answer) refuse(err error) error {
	a.e.ledger.end(a.record, StateRefused, 0)
	return err
}

// next waits for a token. The error is io.EOF after the last.
func (a *answer) next(ctx context.Context) (string, error) {
	var err error
	for {
		ready := false
		a.e.core.read(func() {
			err = a.task.err
			ready = err != nil || a.task.made > a.sent || a.sent == len(a.text)
		})
		if ready {
			break
		}
		select {
		case <-a.task.news:
		case <-ctx.Done():
			return "", context.Cause(ctx)
		}
	}
	switch {
	case errors.Is(err, errAborted):
		a.reason = "abort"
		return "", io.EOF
	case err != nil:
		return "", err
	case a.sent == len(a.text):
		return "", io.EOF
	}
	a.sent++
	return a.text[a.sent-1], nil
}

// whole waits for all tokens.
func (a *answer) whole(ctx context.Context) (string, error) {
	var b strings.Builder
	for {
		token, err := a.next(ctx)
		if errors.Is(err, io.EOF) {
			return b.String(), nil
		}
		if err != nil {
			return "", err
		}
		b.WriteString(token)
	}
}

// close notes how it ended; err is nil or io.EOF if the client was sent all.
func (a *answer) close(err error) {
	a.e.core.locked(func() { a.e.core.sched.drop(a.task, errAborted) })
	state := StateFailed
	switch {
	case (err == nil || errors.Is(err, io.EOF)) && a.reason != "abort":
		state = StateFinished
	case err == nil, errors.Is(err, io.EOF), ended(err):
		state = StateCut
	}
	a.e.ledger.end(a.record, state, a.sent)
}

// ended is whether the client or the process was gone.
func ended(err error) bool {
	return errors.Is(err, errGone) ||
		errors.Is(err, context.Canceled) ||
		errors.Is(err, errStopped) ||
		errors.Is(err, ErrCrashed)
}

// errGone is a client that takes no more.
var errGone = errors.New("the client is gone")

// writeTimeout bounds the sending of one piece.
const writeTimeout = 30 * time.Second

// stream writes an answer piece by piece.
type stream struct {
	w       http.ResponseWriter
	control *http.ResponseController
	// before and after are around each piece: "data: " and an empty line, or a newline alone.
	before, after string
}

// events begins a stream of server-sent events.
func events(w http.ResponseWriter) *stream {
	w.Header().Set("Content-Type", "text/event-stream; charset=utf-8")
	return &stream{w: w, control: http.NewResponseController(w), before: "data: ", after: "\n\n"}
}

// lines begins a stream of JSON objects, one a line.
func lines(w http.ResponseWriter) *stream {
	w.Header().Set("Content-Type", "application/x-ndjson")
	return &stream{w: w, control: http.NewResponseController(w), after: "\n"}
}

func (s *stream) json(v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return s.text(string(b))
}

func (s *stream) text(text string) error {
	if err := s.control.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
		return errGone
	}
	if _, err := io.WriteString(s.w, s.before+text+s.after); err != nil {
		return errGone
	}
	if err := s.control.Flush(); err != nil {
		return errGone
	}
	return nil
}

// each sends one piece for each token, and returns nil after the last.
func (a *answer) each(ctx context.Context, send func(token string) error) error {
	for {
		token, err := a.next(ctx)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			err = send(token)
		}
		if err != nil {
			return err
		}
	}
}
