// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"cmp"
	"slices"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
)

// A response with n above 1 has a Stream for each choice, which sees that choice as the only one.
// The first server feeds them all. After a failure, they finish in turn, each with its own request.

func unfinished(choice *Stream) bool { return !choice.Finished() }

// receiveChoice hands an event to the stream of its choice.
func (s *Stream) receiveChoice(framed []byte) error {
	// Only the first server interleaves the choices.
	if s.server.resumes {
		return s.receiveCurrentChoice(framed)
	}

	// A chunk with one known choice goes to that choice's stream, renumbered as the first.
	start, end := s.request.Data(framed)
	data := string(framed[start:end])
	count, index := dialect.ChoiceIn(data)
	if count == 1 && index >= 0 && index < len(s.choices) {
		s.firstEvent = cmp.Or(s.firstEvent, data)
		return s.inChoice(index, func() error {
			renumbered := []byte(dialect.WithChoice(data, 0))
			return s.choices[index].accept(slices.Concat(framed[:start], renumbered, framed[end:]))
		})
	}

	// Any other event belongs to the response as a whole. If it is the last one, or has output that
	// cannot be assigned to one choice, it must not overtake what the choices hold.
	decoded := s.request.Decode(data)
	hasUnassignedOutput := count > 0 || decoded.Opaque != nil
	if decoded.Done || hasUnassignedOutput {
		s.flushChoices()
		if !decoded.Done {
			s.choices = nil // they can no longer be told apart
		}
	}
	return s.accept(framed)
}

// receiveCurrentChoice handles an event of a later server, which generates only one choice. It
// returns ErrNextStep once that choice needs no more from this server.
func (s *Stream) receiveCurrentChoice(framed []byte) error {
	choice := s.choices[s.currentChoice]
	err := s.inChoice(s.currentChoice, func() error { return choice.receive(framed) })
	if err != nil {
		return err
	}
	if choice.Finished() || choice.server.onlyCounts {
		return ErrNextStep
	}
	return nil
}

// inChoice calls step, which makes the stream of one choice write events to its own out. It moves
// those to s.out under the choice's index, and returns the error of step.
func (s *Stream) inChoice(index int, step func() error) error {
	choice := s.choices[index]
	choice.out = nil
	err := step()

	// The client gets the choice's chunks, and an error event that has ended the choice's stream.
	// Other events, such as [DONE], are dropped: the client would apply them to the whole response.
	choiceEnded := choice.sentLastEvent && err == nil
	for {
		length := s.request.EventEnd(choice.out)
		if length == 0 {
			break // no whole event is left
		}
		framed := choice.out[:length]
		choice.out = choice.out[length:]

		start, end := s.request.Data(framed)
		data := string(framed[start:end])
		choiceCount, _ := dialect.ChoiceIn(data)
		isChunk := choiceCount > 0
		isError := !isChunk && choiceEnded && s.request.Decode(data).Error != ""
		if isChunk || isError {
			s.writeChoice(framed[:start], dialect.WithChoice(data, index), framed[end:])
		}
		if isError {
			s.sentLastEvent = true
		}
	}
	choice.out = nil

	// The state of the response is the sum of its choices.
	s.tokens = 0
	for _, each := range s.choices {
		s.tokens += each.tokens
	}
	s.delivered.hasOutput = s.delivered.hasOutput || choice.delivered.hasOutput || choice.Finished()
	s.server.contributed = s.server.contributed || choice.server.contributed
	s.outputEnded = !slices.ContainsFunc(s.choices, unfinished)
	return err
}

// writeChoice appends a choice's event to s.out, after the events that the response itself holds.
func (s *Stream) writeChoice(head []byte, data string, tail []byte) {
	_ = s.flush() // it holds no output, so it cannot fail
	_, data = s.writer.Write(&dialect.Event{Open: true}, data)
	s.out = append(s.out, head...)
	s.out = append(s.out, data...)
	s.out = append(s.out, tail...)
}

// flushChoices delivers what the choices hold.
func (s *Stream) flushChoices() {
	for index, choice := range s.choices {
		_ = s.inChoice(index, choice.flush) // it fails only for a later server
	}
}

// unblockChoices is Unblocked for each choice.
func (s *Stream) unblockChoices() string {
	s.out = s.out[:0]
	for index, choice := range s.choices {
		_ = s.inChoice(index, func() error {
			choice.Unblocked() // inChoice takes the events from choice.out
			return nil
		})
	}
	return string(s.out)
}

// endChoices completes the last token of each choice, and closes those at their token limit.
func (s *Stream) endChoices() {
	for index, choice := range s.choices {
		_ = s.inChoice(index, choice.completeToken) // if it fails, so does the continuation
		if choice.Finished() {
			continue
		}
		// A server is asked only to count if its choice has turned out to be at the limit.
		if choice.server.onlyCounts || choice.atLimit() {
			_ = s.inChoice(index, func() error {
				choice.out = []byte(choice.Close(nil))
				choice.outputEnded = true
				return nil
			})
		}
	}
}

// nextChoice is Next for the first choice that has not finished.
func (s *Stream) nextChoice(post prefill.Post) ([]byte, error) {
	s.currentChoice = slices.IndexFunc(s.choices, unfinished)
	if s.currentChoice < 0 {
		return nil, limitReached
	}
	choice := s.choices[s.currentChoice]
	body, err := choice.Next(post)
	s.server.path = choice.server.path
	s.server.restarting = choice.server.restarting
	s.writer.Switch(dialect.Prefix{})
	return dialect.ForChoice(body, s.currentChoice), err
}

// firstChoiceObstacle returns the first obstacle that check finds in an unfinished choice, or nil.
func (s *Stream) firstChoiceObstacle(check func(*Stream) *dialect.Obstacle) *dialect.Obstacle {
	for _, choice := range s.choices {
		if choice.Finished() {
			continue
		}
		if obstacle := check(choice); obstacle != nil {
			return obstacle
		}
	}
	return nil
}
