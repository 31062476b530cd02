// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/jsonscan"
	"github.com/hastate/hastate/internal/servers/prefill"
)

var (
	replayRoute = &dialect.Obstacle{
		Cause:  dialect.CauseRequest,
		Detail: "the route allows only an identical replay",
	}
	limitReached = &dialect.Obstacle{
		Cause:  dialect.CauseRequest,
		Detail: "the response reached its end or its token limit",
	}
	unverifiedOllama = &dialect.Obstacle{
		Cause:  dialect.CauseServer,
		Detail: "this Ollama is not verified to continue a response",
	}
)

// ProbeFields returns the fields with which to probe servers, or "" if the result would not matter.
func (s *Stream) ProbeFields() string {
	for _, c := range s.choices {
		if fields := c.ProbeFields(); fields != "" && unfinished(c) {
			return fields
		}
	}
	if s.policy.ReplayOnly ||
		cmp.Or(s.request.Unsupported, s.request.ReplayOnly, s.delivered.opaque, s.delivered.replayOnly) != nil {
		return ""
	}
	if s.delivered.any {
		return s.request.AllProbeFields()
	}
	return s.request.ProbeFields
}

// SetSupport records what the current server can continue, or before Next, the next one.
func (s *Stream) SetSupport(support prefill.Support) {
	support.Text = support.Text || s.policy.Trust && support.Server == prefill.Unknown
	s.support = support
	for _, c := range s.choices {
		c.SetSupport(support)
	}
}

// continuationObstacle returns why output of a shape cannot be continued, or nil.
func (s *Stream) continuationObstacle(output *shape) *dialect.Obstacle {
	if o := cmp.Or(s.request.Unsupported, output.opaque, output.replayOnly); o != nil {
		return o
	}
	if s.policy.ReplayOnly {
		return replayRoute
	}
	if output.ollama && s.support.Server == prefill.Unknown {
		return unverifiedOllama // no trust: its template decides
	}
	return s.request.Obstacle(s.support, output.reasoning, output.text)
}

// continuesExactly reports whether output can be continued without generating any of it again.
func (s *Stream) continuesExactly(output *shape) bool {
	return s.continuationObstacle(output) == nil && (!output.endsInSpace || s.request.Support(s.support).KeepsSpace)
}

func (s *Stream) replayable() bool {
	return s.request.Deterministic && !s.continued && s.request.Unsupported == nil && s.delivered.opaque == nil
}

// restartable reports whether output is only reasoning, to which that of a new start may be
// appended.
func (s *Stream) restartable(output *shape) bool {
	return s.policy.Hold &&
		!s.released &&
		!s.request.Multiple &&
		output.reasoning &&
		!output.text &&
		!output.tool &&
		output.opaque == nil &&
		output.replayOnly == nil
}

// Restartable reports whether any server, also one with another model, can take over by Restart.
func (s *Stream) Restartable() bool { return s.restartable(&s.delivered) }

// Restarted reports whether the request from Next is that of Restart.
func (s *Stream) Restarted() bool { return s.server.restarting }

// Obstacle returns why the response would fail if its server were lost now, or nil.
func (s *Stream) Obstacle() *dialect.Obstacle {
	if s.choices != nil {
		return s.firstObstacle((*Stream).Obstacle)
	}
	if !s.delivered.any || s.replayable() || s.Restartable() || s.policy.Hold && s.Finished() && !s.released {
		return nil
	}
	return s.continuationObstacle(&s.delivered)
}

// Finished reports whether the client has all of the output.
func (s *Stream) Finished() bool { return s.finished || s.done }

// Movable reports whether a healthy server can be left without risk. A replay may differ, and a
// discarded tool call may not come again.
func (s *Stream) Movable() bool {
	return !s.Finished() &&
		(!s.delivered.any ||
			s.Restartable() ||
			s.continuesExactly(&s.delivered) && s.cutObstacle() == nil && !s.server.received.tool)
}

// MovableSoon is Movable, except that it ignores what the next token usually changes, such as
// trailing white space.
func (s *Stream) MovableSoon() bool {
	return !s.Finished() &&
		(!s.delivered.any || s.Restartable() || s.continuationObstacle(&s.delivered) == nil && !s.server.received.tool)
}

// AtRisk reports whether output that may yet come would make the stream unmovable.
func (s *Stream) AtRisk() bool {
	if s.request.Tools || s.policy.Hold {
		return s.request.Tools
	}
	later := s.delivered
	later.reasoning = later.reasoning || !later.text
	thinking := later
	later.text = true
	return s.continuationObstacle(&thinking) != nil || s.continuationObstacle(&later) != nil
}

// cutObstacle returns why the output cannot be continued at this particular place, or nil.
func (s *Stream) cutObstacle() *dialect.Obstacle {
	if s.finished || s.request.Exhausted(s.tokens) {
		return limitReached
	}
	return nil
}

func (s *Stream) prefix() dialect.Prefix {
	return dialect.Prefix{
		Reasoning: string(s.tracks[dialect.Reasoning].text),
		Text:      string(s.tracks[dialect.Text].text),
		Tokens:    s.tokens,
	}
}

// Refusal explains an obstacle to continuation, and why there is no replay either.
func (s *Stream) Refusal(o *dialect.Obstacle) error {
	switch {
	case s.request.Unsupported != nil || s.delivered.opaque != nil:
		return o
	case s.continued:
		return fmt.Errorf("the response so far came from more than one server, and %w", o)
	}
	return fmt.Errorf("without temperature 0 or a seed, another server would generate a different response, and %w", o)
}

// Next discards the held events and returns the request for the next server, which post reaches.
// The error wraps a *dialect.Obstacle unless it comes from post.
func (s *Stream) Next(post prefill.Post) ([]byte, error) {
	s.discard()
	if !s.delivered.any {
		return s.request.Body, nil
	}
	if s.choices != nil {
		return s.nextChoice(post)
	}
	o := cmp.Or(s.continuationObstacle(&s.delivered), s.cutObstacle())
	if o == nil {
		body, err := s.continuation(post)
		if !errors.As(err, &o) {
			return body, err
		}
	}
	switch {
	case s.Restartable():
		return s.Restart(), nil
	case s.replayable():
		return s.replay(s.prefix()), nil
	}
	return nil, s.Refusal(o)
}

// Path returns the path for the request from Next, or "" if it is the client's.
func (s *Stream) Path() string { return s.server.path }

// Prefilled returns how many tokens of that request's input are earlier output.
func (s *Stream) Prefilled() int { return s.server.tokens }

// discard forgets the current server.
func (s *Stream) discard() {
	s.owesTool = s.owesTool || s.delivered.text && s.server.received.tool
	s.server = server{later: s.delivered.any, received: s.delivered}
	s.retried = true
	for _, c := range s.choices {
		c.discard()
	}
}

// continuation prepares for a server that gets the output as input.
func (s *Stream) continuation(post prefill.Post) ([]byte, error) {
	p := s.prefix()
	input, space := p, ""
	input.Reasoning = p.Reasoning[min(s.reasoningFrom, len(p.Reasoning)):]
	input.Answering = s.answering || p.Text != ""
	input.Stepped = s.answering
	if s.delivered.endsInSpace && !s.request.Support(s.support).KeepsSpace {
		// The template would drop the white space, so the server has to generate it again. White
		// space right after the closing tag is the template's own.
		input.Text = trimSpace(p.Text)
		if input.Text != "" {
			space = p.Text[len(input.Text):]
		} else if s.support.Close == "" {
			return s.replay(p), nil
		}
		input.Tokens -= max(s.blank, 1)
	}
	c, err := s.request.Continuation(input, s.support, post)
	if err != nil {
		return nil, err
	}
	if c.Replay {
		return s.replay(p), nil
	}
	if len(c.Body) == 0 { // the events had more tokens than it seemed
		s.tokens = c.Tokens
		s.server.counts = true
		return s.request.CountRequest(), nil
	}
	text := s.tracks[dialect.Text]
	text.expect(len(space), maphash.String(text.hash.Seed(), space))
	s.tracks[dialect.Reasoning].repeat = 0
	s.continued = true
	s.tokens = s.tokens + c.Tokens - input.Tokens
	p.Tokens = c.Tokens
	s.server.prefilled = len(p.Text)
	s.server.answers = input.Answering
	s.server.tokens = c.Tokens
	s.server.path = c.Path()
	s.server.converter = dialect.NewConverter(c, s.writer)
	s.server.lag = c.StopLag
	s.writer.Switch(p)
	return c.Body, nil
}

// Restart is Next for a Restartable stream whose next server starts over.
func (s *Stream) Restart() []byte {
	s.discard()
	s.server.restarting = true
	s.answering = false
	s.tokens = 0
	s.blank = 0
	s.writer.Switch(s.prefix())
	return s.request.Body
}

// skipReasoning returns what the client gets for a piece of a new start's reasoning. That is
// nothing while it equals the old reasoning, and otherwise all of it, as a new paragraph.
func (s *Stream) skipReasoning(piece string) string {
	const separator = "\n\n"
	all := s.tracks[dialect.Reasoning].text
	if s.released {
		s.server.restarting = false
		return piece
	}
	old := all[min(s.reasoningFrom, len(all)):]
	rest := old[s.server.repeated:]
	switch n := min(len(rest), len(piece)); {
	case string(rest[:n]) != piece[:n]:
		s.server.restarting = false
		s.continued = true
		s.reasoningFrom = len(all) + len(separator)
		return separator + string(old[:s.server.repeated]) + piece
	case n == len(piece):
		s.server.repeated += n
		s.tokens++
		return ""
	default:
		s.server.restarting = false
		return piece[n:]
	}
}

// replay prepares for a server that generates all of p again.
func (s *Stream) replay(p dialect.Prefix) []byte {
	for _, t := range s.tracks {
		t.expect(t.length, t.hash.Sum64())
	}
	p.Tokens = 0
	s.writer.Switch(p)
	return s.request.Body
}

// reconcile removes from a later server's event the output that the client has, after comparing it.
func (s *Stream) reconcile(e *event) error {
	fresh := e.Deltas[:0]
	for _, d := range e.Deltas {
		if d.Track == dialect.Reasoning && s.server.restarting {
			d.Text = s.skipReasoning(d.Text)
			e.data = d.ReplaceText(e.data, d.Text)
		} else if t := s.tracks[d.Track]; t != nil && t.repeat > 0 {
			n := min(t.repeat, len(d.Text))
			_, _ = t.repeated.WriteString(d.Text[:n]) // it never fails
			t.repeat -= n
			if t.repeat == 0 && t.repeated.Sum64() != t.want {
				return ErrDiffers
			}
			d.Text = d.Text[n:]
			e.data = d.ReplaceText(e.data, d.Text)
		}
		if d.Text != "" {
			fresh = append(fresh, d)
		}
	}
	e.Deltas = fresh
	if e.hasOutput() || e.Finish || e.Done {
		for _, t := range s.tracks {
			if t.repeat > 0 {
				return ErrDiffers
			}
		}
	}
	switch {
	case s.finished && len(e.Deltas) > 0, e.Opaque != nil && !jsonscan.Valid(e.data),
		e.ReplayOnly != nil && s.server.prefilled > 0:
		return ErrDiffers
	case e.Done && !e.Finish && !s.Finished():
		return errors.New("the next primary ended the stream without a known finish_reason")
	}
	return nil
}

var errStartedOver = errors.New("the next primary started a new response instead of continuing")

// repeatsOpening compares the held start of a continuation with the client's opening words, if the
// server is only trusted to continue. undecided means that they match so far.
func (s *Stream) repeatsOpening() (repeats, undecided bool) {
	// A shorter opening may recur by chance.
	const minOpening, maxOpening = 8, 48
	text := s.tracks[dialect.Text].text
	n := s.server.prefilled
	if n == 0 || s.released || len(text) > n || s.support.Server != prefill.Unknown || s.request.HasPrompt() {
		return false, false
	}
	opening := bytes.TrimSpace(text[:min(n, maxOpening)])
	if len(opening) < minOpening || bytes.Contains(text[1:], opening[:minOpening]) { // the model repeats itself anyway
		return false, false
	}
	var start []byte
	for _, e := range s.server.held {
		for _, d := range e.Deltas {
			if d.Track == dialect.Text {
				start = append(start, d.Text...)
			}
		}
	}
	start = bytes.ToLower(bytes.TrimSpace(start))
	opening = bytes.ToLower(opening)
	return bytes.HasPrefix(start, opening), bytes.HasPrefix(opening, start)
}

// checkContinuation looks for signs that a server did not continue the text, which includes e's.
// A rendered prompt says nothing about the server's output parser or grammar.
func (s *Stream) checkContinuation(e *event) error {
	text := s.tracks[dialect.Text].text
	n := s.server.prefilled
	if n == 0 && !s.server.answers || s.released {
		return nil
	}
	switch {
	case slices.ContainsFunc(e.Deltas, func(d dialect.Delta) bool { return d.Track == dialect.Reasoning }):
		return errStartedOver
	case s.request.StopSpans(text, n): // only after more than maxTail events without a cut point
		return errors.New("the response was cut inside a stop string")
	case !e.Finish || e.Truncated || s.request.Exhausted(s.tokens):
	case s.owesTool && !s.server.received.tool:
		return errors.New("the next primary did not repeat the interrupted tool call")
	case s.request.JSON && bytes.IndexAny(bytes.TrimSpace(text[:n]), "{[") == 0 && !jsonscan.ValidBytes(text):
		return errors.New("the next primary did not continue the JSON value")
	}
	return nil
}
