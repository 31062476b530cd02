// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
)

// With Policy.Hold, the events of a tool call wait until its arguments have reached a place at which
// another server could continue them. No such place follows the end of the arguments, so the events
// that end a call wait for the next call, or for the end of the output.

// maxUnusable is how many continuations of a response's calls may be unusable.
const maxUnusable = 5

var (
	outputAfterCall = &dialect.Obstacle{Cause: dialect.CauseTool, Detail: "the response has text after a tool call"}
	irregularCall   = &dialect.Obstacle{Cause: dialect.CauseTool, Detail: "a tool call is malformed or interleaved"}
)

// call is a tool call, as far as the client has it.
type call struct {
	id        string
	name      string
	arguments []byte
}

// latestCall follows the latest call that a server has sent, including its held events.
type latestCall struct {
	exists bool
	// track is that of its arguments. It is empty if an earlier server has begun the call.
	track     string
	arguments dialect.Arguments
}

// followCall notes the place at which an event leaves the latest call, or else why the calls cannot
// be continued.
func (s *Stream) followCall(e *event) {
	if !s.policy.Hold || !e.Function || e.FromOllama {
		return
	}
	e.ClearToolObstacle()
	e.followed = true

	latest := &s.server.call
	for _, delta := range e.Deltas {
		switch {
		case delta.IsCallName():
			if latest.exists && !latest.arguments.Whole() {
				e.ReplayOnly = irregularCall
			}
			e.ReplayOnly = cmp.Or(e.ReplayOnly, s.request.ToolObstacle(delta.Text))
			*latest = latestCall{exists: true, track: delta.ArgumentsTrack()}
		case delta.IsArguments():
			sameCall := latest.exists && (latest.track == "" || latest.track == delta.Track)
			if !sameCall || !isBlank(latest.arguments.Add(delta.Text)) {
				e.ReplayOnly = irregularCall
			}
		}
	}
	e.place = latest.arguments.Place()
}

// recordCall adds a delta of a tool call to the client's calls. data is that of its event.
func (s *Stream) recordCall(delta dialect.Delta, data string) {
	switch {
	case s.released:
		return
	case delta.IsCallName():
		s.calls = append(s.calls, call{id: strings.Clone(delta.CallID(data)), name: strings.Clone(delta.Text)})
	case len(s.calls) > 0:
		last := &s.calls[len(s.calls)-1]
		last.arguments = append(last.arguments, delta.Text...)
	}
	s.recordedBytes += len(delta.Text)
}

// deliveredCalls returns a copy of the client's calls.
func (s *Stream) deliveredCalls() (calls []prefill.Call) {
	for _, recorded := range s.calls {
		calls = append(calls, prefill.Call{ID: recorded.id, Name: recorded.name, Arguments: string(recorded.arguments)})
	}
	return calls
}

// inheritedCall returns the state in which the next server finds the client's last call.
func (s *Stream) inheritedCall() (inherited latestCall) {
	if len(s.calls) > 0 {
		inherited.exists = true
		inherited.arguments.Add(string(s.calls[len(s.calls)-1].arguments))
	}
	return inherited
}

// convertCalls handles the data of an event that continues a response with tool calls.
func (s *Stream) convertCalls(data string) error {
	converter := s.server.callConverter
	decoded := converter.Via.Decode(data)
	if decoded.Function {
		decoded.ClearToolObstacle()
	}
	if dialect.IsParseError(decoded.Error) {
		return s.tryCallAgain()
	}
	if err := s.detourFailure(&decoded); err != nil {
		return err
	}

	events, result := converter.Convert(&decoded, data)
	if err := s.acceptAll([]byte(events)); err != nil {
		return err
	}
	switch {
	case errors.Is(result, dialect.ErrUnusableCall):
		return s.tryCallAgain()
	case errors.Is(result, dialect.ErrCallWhole):
		return cmp.Or(s.flush(), ErrNextStep)
	}
	return result
}

// tryCallAgain gives up the current continuation, whose server is healthy. The client has nothing of
// it but a valid start of the arguments, so another request can go on from there.
func (s *Stream) tryCallAgain() error {
	s.unusable++
	if s.unusable >= maxUnusable {
		return fmt.Errorf("%w in %d tries", dialect.ErrUnusableCall, s.unusable)
	}
	return ErrNextStep
}
