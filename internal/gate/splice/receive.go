// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"bytes"
	"cmp"
	"fmt"

	"github.com/hastate/hastate/internal/gate/dialect"
)

// maxOutSlack is how much capacity Stream.out may keep beyond twice the size of the current event.
const maxOutSlack = 64 << 10

// Receive takes one event of a server's stream and returns events for the client, which are valid
// until the next call. After an error the rest of that server's stream must be discarded.
func (s *Stream) Receive(event []byte) ([]byte, error) {
	s.out = s.out[:0]
	if cap(s.out) > 2*len(event)+maxOutSlack {
		// The buffer grew to deliver held output. Free it, because Kept does not count it.
		s.out = nil
	}

	err := s.receive(event)
	if err != nil {
		s.server.mayEnd = false
		return s.out, err
	}

	// Beyond the memory limit, the stream stops recording and holding output.
	if s.Kept() > maxKept {
		s.Release()
	}
	if s.released && s.server.holdsOutput {
		err = s.flush()
	}
	return s.out, err
}

// PassThrough gives up at an event that is too long to decode, and returns the held events. The
// caller forwards the rest of the stream itself.
func (s *Stream) PassThrough() ([]byte, error) {
	if s.server.resumes {
		// Events that are not decoded cannot be made to fit the earlier server's.
		return nil, ErrDiffers
	}
	s.passThrough = true
	s.out = s.out[:0]
	s.flushChoices()
	s.choices = nil
	s.release("the stream has events that are too long")
	err := s.flush()
	return s.out, err
}

// receive dispatches one complete event by what the server was asked for.
func (s *Stream) receive(framed []byte) error {
	start, end := s.request.Data(framed)
	switch {
	case start == end:
		// An event without data is a comment, and passes at once.
		s.out = append(s.out, framed...)
		return nil
	case s.choices != nil:
		return s.receiveChoice(framed)
	case s.server.onlyCounts:
		// The client gets none of these events. Only the count of input tokens is needed.
		if s.request.InputTokens(framed) > 0 {
			s.server.countEvent = bytes.Clone(framed)
		}
		return nil
	case s.server.callConverter != nil:
		return s.convertCalls(string(framed[start:end]))
	case s.server.converter != nil:
		return s.convert(string(framed[start:end]))
	}
	return s.accept(framed)
}

// convert handles the data of an event in another API than the client's.
func (s *Stream) convert(data string) error {
	converter := s.server.converter
	decoded := converter.Via.Decode(data)
	if err := s.detourFailure(&decoded); err != nil {
		return err
	}
	if err := s.acceptAll([]byte(converter.Convert(&decoded, data))); err != nil {
		return err
	}

	// If the request was only for the rest of the reasoning, the text needs another one.
	endsReasoning := decoded.Finish && !converter.EndsResponse()
	if !endsReasoning {
		return nil
	}
	if err := s.flush(); err != nil {
		return err
	}
	s.reasoningEnded = true
	s.truncated = decoded.Truncated
	s.tokens = max(s.tokens, s.server.prefilledTokens+decoded.Tokens)
	return ErrNextStep
}

// detourFailure returns the error with which an event that cannot be converted ends this server's
// stream, or nil.
func (s *Stream) detourFailure(e *dialect.Event) error {
	switch {
	case e.Error != "" && s.EndsIfFull(e.Error):
		return ErrNextStep // the context is full, and End closes the response
	case e.Fault && !s.sentLastEvent:
		return &FaultError{Message: e.Error}
	case e.Error != "":
		return refusedError(e.Error)
	case e.Opaque != nil:
		return ErrDiffers
	}
	return nil
}

// acceptAll handles the events in the client's API that one converted event has become.
func (s *Stream) acceptAll(events []byte) error {
	for len(events) > 0 {
		length := s.request.EventEnd(events)
		if err := s.accept(events[:length]); err != nil {
			return err
		}
		events = events[length:]
	}
	return nil
}

// accept handles an event with data in the client's API.
func (s *Stream) accept(framed []byte) error {
	start, end := s.request.Data(framed)
	text := string(framed)
	latest := event{
		Event: s.server.decoder.decode(s.request.Dialect, text[start:end]),
		head:  text[:start],
		data:  text[start:end],
		tail:  text[end:],
	}

	// A ping is not part of the response. It passes at once, unless the server resumes another's.
	if latest.Ping && !latest.hasOutput() && !latest.Finish {
		if !s.server.resumes {
			s.out = append(s.out, framed...)
		}
		return nil
	}

	if err := s.serverFailure(&latest, text); err != nil {
		return err
	}
	switch {
	case latest.Error != "":
		// Any other error goes to the client, and ends its stream.
		latest.Done = true
		if s.policy.Hold {
			// Drop the held events after the last word, which may be half a tool call.
			s.server.held = s.server.held[:s.server.tailEvents]
		}
	case s.server.resumes:
		// Remove what the client already has. Until this server adds something, drop the events
		// that are left empty.
		if err := s.reconcile(&latest); err != nil {
			return err
		}
		nothingNew := latest.Filler && !latest.hasOutput()
		if nothingNew && !s.server.contributed {
			return nil
		}
	}

	// Every event joins the held ones first, which keeps them in order.
	s.server.mayEnd = !latest.Open
	s.firstEvent = cmp.Or(s.firstEvent, latest.data)
	if s.request.Multiple {
		latest.Finish = false // it finishes only one of the interleaved responses
	}
	s.followCall(&latest)
	s.server.received.add(&latest)
	latest.cut = s.findCut(&latest)
	s.server.hold(latest)
	return s.flushReady(&latest)
}

// serverFailure returns the error with which an event ends this server's stream without reaching
// the client, or nil. framed is the whole event.
func (s *Stream) serverFailure(e *event, framed string) error {
	switch {
	case e.Error != "" && s.EndsIfFull(e.Error):
		return ErrNextStep // the context is full, and End closes the response
	case e.Fault && !s.sentLastEvent:
		// Another server may succeed. Keep the event, which the client may get if none does.
		fault := &FaultError{Message: e.Error}
		if !e.Aborted { // SDKs would take an abort for a normal ending
			fault.Event = framed
		}
		return fault
	case e.Error != "" && s.retried && !s.server.contributed:
		// A later server has refused the request before adding any output.
		return refusedError(e.Error)
	}
	return nil
}

// refusedError reports that a later server has responded with an error event.
func refusedError(message string) error {
	return fmt.Errorf("the next model server refused to continue the response: %.200s", message)
}
