// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"cmp"
	"slices"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/internal/servers/prefill"
)

// A response with n above 1 has a Stream for each choice, which sees that choice as the only one.
// The first server feeds them all. After a failure, they finish in turn, each with its own request.

func unfinished(s *Stream) bool { return !s.Finished() }

// receiveChoice hands an event to the stream of its choice.
func (s *Stream) receiveChoice(framed []byte) error {
	if s.server.later {
		c := s.choices[s.turn]
		err := s.inChoice(s.turn, func() error { return c.receive(framed) })
		if err == nil && (c.Finished() || c.server.counts) {
			return ErrNextStep
		}
		return err
	}
	start, end := s.request.Data(framed)
	data := string(framed[start:end])
	count, i := dialect.ChoiceIn(data)
	if count == 1 && i >= 0 && i < len(s.choices) {
		s.opening = cmp.Or(s.opening, data)
		return s.inChoice(i, func() error {
			return s.choices[i].accept(slices.Concat(framed[:start], []byte(dialect.WithChoice(data, 0)), framed[end:]))
		})
	}
	if e := s.request.Decode(data); count > 0 || e.Done || e.Opaque != nil {
		s.flushChoices()
		if !e.Done {
			s.choices = nil // they cannot be told apart
		}
	}
	return s.accept(framed)
}

// flushChoices delivers what the choices hold.
func (s *Stream) flushChoices() {
	for i, c := range s.choices {
		_ = s.inChoice(i, c.flush) // it fails only for a later server
	}
}

// inChoice runs a step of a choice's stream, and passes its chunks on to the client.
func (s *Stream) inChoice(i int, step func() error) error {
	c := s.choices[i]
	c.out = nil
	err := step()
	for n := s.request.EventEnd(c.out); n > 0; n = s.request.EventEnd(c.out) {
		start, end := s.request.Data(c.out[:n])
		data := string(c.out[start:end])
		if count, _ := dialect.ChoiceIn(data); count > 0 || c.done && err == nil && s.request.Decode(data).Error != "" {
			_ = s.flush() // it holds no output, so it cannot fail
			_, data = s.writer.Write(&dialect.Event{Open: true}, dialect.WithChoice(data, i))
			s.out = append(append(append(s.out, c.out[:start]...), data...), c.out[end:n]...)
			s.done = s.done || count == 0
		}
		c.out = c.out[n:]
	}
	c.out = nil
	s.tokens = 0
	for _, other := range s.choices {
		s.tokens += other.tokens
	}
	s.delivered.any = s.delivered.any || c.delivered.any || c.Finished()
	s.server.fresh = s.server.fresh || c.server.fresh
	s.finished = !slices.ContainsFunc(s.choices, unfinished)
	return err
}

// endChoices closes the choices that are at their token limit.
func (s *Stream) endChoices() {
	for i, c := range s.choices {
		_ = s.inChoice(i, c.completeToken) // if it fails, so does the continuation
		if unfinished(c) && (c.server.counts || c.atLimit()) {
			_ = s.inChoice(i, func() error {
				c.out = []byte(c.Close(nil))
				c.finished = true
				return nil
			})
		}
	}
}

// nextChoice is Next for the first choice that has not finished.
func (s *Stream) nextChoice(post prefill.Post) ([]byte, error) {
	s.turn = slices.IndexFunc(s.choices, unfinished)
	if s.turn < 0 {
		return nil, limitReached
	}
	c := s.choices[s.turn]
	body, err := c.Next(post)
	s.server.path = c.server.path
	s.server.restarting = c.server.restarting
	s.writer.Switch(dialect.Prefix{})
	return dialect.ForChoice(body, s.turn), err
}

// firstObstacle returns the first result of check for an unfinished choice that is not nil.
func (s *Stream) firstObstacle(check func(*Stream) *dialect.Obstacle) (o *dialect.Obstacle) {
	for _, c := range s.choices {
		if o == nil && unfinished(c) {
			o = check(c)
		}
	}
	return o
}
