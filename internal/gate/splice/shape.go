// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"cmp"
	"fmt"
	"strings"
	"unicode"

	"github.com/hastate/hastate/internal/gate/dialect"
)

var lateReasoning = &dialect.Obstacle{Cause: dialect.CauseOutput, Detail: "the response has reasoning after text"}

// shape summarizes output by the facts that decide whether it can be resumed.
type shape struct {
	hasOutput    bool
	hasReasoning bool
	hasText      bool
	hasTool      bool
	// hasCalls is set if the output has tool calls that may be continued.
	hasCalls bool
	// opaqueID is set if the ID of one lacks its function's name.
	opaqueID bool
	// place is then where the output ends.
	place dialect.Place
	// endsInSpace is set if the text ends in white space.
	endsInSpace bool
	// fromOllama is set if any event was one of Ollama's OpenAI chunks.
	fromOllama bool
	// opaque is why the output can be neither continued nor replayed, or nil.
	opaque *dialect.Obstacle
	// replayOnly is why the output cannot be continued, or nil.
	replayOnly *dialect.Obstacle
}

// add extends the shape by an event. Of each kind of obstacle, the first one stays.
func (s *shape) add(e *event) {
	s.hasOutput = s.hasOutput || e.hasOutput()
	s.hasTool = s.hasTool || e.Tool
	s.fromOllama = s.fromOllama || e.FromOllama
	s.opaque = cmp.Or(s.opaque, e.Opaque)
	s.replayOnly = cmp.Or(s.replayOnly, e.ReplayOnly)
	if e.hasOutput() {
		s.place = e.place
	}

	// A server can continue reasoning, text and tool calls, in that order. Any other delta leaves only
	// a replay.
	for _, delta := range e.Deltas {
		switch {
		case e.followed && (delta.IsCallName() || delta.IsArguments()):
			s.hasCalls = true
			s.opaqueID = s.opaqueID || (delta.IsCallName() && !strings.Contains(delta.CallID(e.data), delta.Text))
		case s.hasCalls && isContinuable(delta.Track):
			if !isBlank(delta.Text) {
				s.replayOnly = cmp.Or(s.replayOnly, outputAfterCall)
			}
		case delta.Track == dialect.Text:
			s.hasText = true
			s.endsInSpace = trimTrailingSpace(delta.Text) != delta.Text
		case delta.Track == dialect.Reasoning && !s.hasText:
			s.hasReasoning = true
		case s.replayOnly == nil:
			s.replayOnly = trackObstacle(e, delta.Track)
		}
	}
}

// callOutput returns what the continuation of the output's tool calls depends on.
func (s *shape) callOutput() dialect.CallOutput {
	return dialect.CallOutput{Reasoning: s.hasReasoning, Text: s.hasText, OpaqueID: s.opaqueID}
}

// onlyReasoning reports whether the output is reasoning, without anything else and without an
// obstacle.
func (s *shape) onlyReasoning() bool {
	hasObstacle := s.opaque != nil || s.replayOnly != nil
	return s.hasReasoning && !s.hasText && !s.hasTool && !hasObstacle
}

// trackObstacle explains why an event's delta rules out continuation. The delta is reasoning after
// text, or on another track than these two.
func trackObstacle(e *event, trackName string) *dialect.Obstacle {
	if trackName == dialect.Reasoning {
		return lateReasoning
	}
	cause := dialect.CauseOutput
	if e.Tool {
		cause = dialect.CauseTool
	}
	return &dialect.Obstacle{Cause: cause, Detail: fmt.Sprintf("part of the response's %.40s was sent", trackName)}
}

// isContinuable reports whether a server can continue a track.
func isContinuable(trackName string) bool {
	return trackName == dialect.Text || trackName == dialect.Reasoning
}

func trimTrailingSpace(text string) string { return strings.TrimRightFunc(text, unicode.IsSpace) }

// isBlank reports whether text is empty or only white space.
func isBlank(text string) bool { return trimTrailingSpace(text) == "" }
