// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"cmp"
	"fmt"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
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

// ProbeFields returns the request's fields for prefill.Probe, which finds out whether a server can
// continue the response. It returns "" if no probe is needed.
func (s *Stream) ProbeFields() string {
	// If the request has several choices, each is a Stream. The first unfinished one that needs a
	// probe decides.
	for _, choice := range s.choices {
		fields := choice.ProbeFields()
		if fields != "" && !choice.Finished() {
			return fields
		}
	}
	if s.neverContinues(&s.delivered) {
		return ""
	}
	if s.delivered.hasOutput { // a failover, for which the request's unknown fields are tested too
		return s.request.AllProbeFields()
	}
	return s.request.ProbeFields
}

// SetSupport records what the current server can continue, or before Next, the next one.
func (s *Stream) SetSupport(support prefill.Support) {
	if s.policy.Trust && support.Server == prefill.Unknown {
		support.Text = true
	}
	s.support = support
	for _, choice := range s.choices {
		choice.SetSupport(support)
	}
}

// neverContinues reports whether the route, the request or the output rules out continuation,
// whatever the server supports.
func (s *Stream) neverContinues(output *shape) bool {
	byRequest := s.request.Unsupported != nil || s.request.ReplayOnly != nil
	byOutput := output.opaque != nil || output.replayOnly != nil
	return s.policy.ReplayOnly || byRequest || byOutput
}

// continuationObstacle returns why output cannot be continued, or nil.
func (s *Stream) continuationObstacle(output *shape) *dialect.Obstacle {
	if obstacle := cmp.Or(s.request.Unsupported, output.opaque, output.replayOnly); obstacle != nil {
		return obstacle
	}
	if s.policy.ReplayOnly {
		return replayRoute
	}
	if output.fromOllama && s.support.Server == prefill.Unknown {
		// Policy.Trust does not apply to Ollama, where the model's template decides.
		return unverifiedOllama
	}
	if output.hasCalls {
		return s.request.CallObstacle(s.support, output.callOutput())
	}
	return s.request.Obstacle(s.support, output.hasReasoning, output.hasText)
}

// limitObstacle returns an obstacle if the output has finished or used up its tokens, or else nil.
func (s *Stream) limitObstacle() *dialect.Obstacle {
	// One token of a tool call may have become several events, so only the next server can count those.
	exhausted := s.request.Exhausted(s.tokens) && !s.delivered.hasCalls
	if s.outputEnded || exhausted {
		return limitReached
	}
	return nil
}

// continuesExactly reports whether output can be continued without generating any of it again.
func (s *Stream) continuesExactly(output *shape) bool {
	if s.continuationObstacle(output) != nil {
		return false
	}
	if output.hasCalls {
		return output.place.Continues(s.support)
	}
	return !output.endsInSpace || s.keepsSpace()
}

// keepsSpace reports whether white space at the end of the text would reach the next model.
func (s *Stream) keepsSpace() bool { return s.request.Support(s.support).KeepsSpace }

// replayable reports whether another server may generate the client's output again.
func (s *Stream) replayable() bool {
	return s.request.Deterministic && !s.continued && s.isComparable()
}

// isComparable reports whether the client's output could be compared with a replay.
func (s *Stream) isComparable() bool {
	return s.request.Unsupported == nil && s.delivered.opaque == nil && !s.delivered.hasCalls
}

// restartable reports whether a server may start over after output. That must be only reasoning, to
// which the new reasoning can be appended.
func (s *Stream) restartable(output *shape) bool {
	return s.policy.Hold && !s.released && !s.request.Multiple && output.onlyReasoning()
}

// Restartable reports whether any server, even one with another model, can take over by Restart.
func (s *Stream) Restartable() bool { return s.restartable(&s.delivered) }

// Obstacle returns why the response would fail if its server were lost now, or nil.
func (s *Stream) Obstacle() *dialect.Obstacle {
	if s.choices != nil {
		return s.firstChoiceObstacle((*Stream).Obstacle)
	}

	// No continuation is needed if a retry, a replay or a restart is possible, or if the gate only
	// has to write the closing events.
	needsOnlyClosing := s.policy.Hold && s.Finished() && !s.released
	if !s.delivered.hasOutput || s.replayable() || s.Restartable() || needsOnlyClosing {
		return nil
	}
	return s.continuationObstacle(&s.delivered)
}

// Refusal explains an obstacle to continuation, and why there is no replay either.
func (s *Stream) Refusal(obstacle *dialect.Obstacle) error {
	switch {
	case !s.isComparable():
		return obstacle // it rules out a replay too
	case s.continued:
		return fmt.Errorf("the response so far came from more than one server, and %w", obstacle)
	}
	return fmt.Errorf(
		"without temperature 0 or a seed, another server would generate a different response, and %w", obstacle)
}

// Movable reports whether the stream can leave a healthy server without risk. That excludes a
// replay, which may differ, and discarding a tool call, which may not come again.
func (s *Stream) Movable() bool {
	if s.Finished() {
		return false
	}
	if !s.delivered.hasOutput || s.Restartable() {
		return true
	}
	return s.continuesExactly(&s.delivered) && s.limitObstacle() == nil && !s.discardsCall()
}

// MovableSoon is Movable, except that it ignores what the next token usually changes, such as
// trailing white space.
func (s *Stream) MovableSoon() bool {
	if s.Finished() {
		return false
	}
	if !s.delivered.hasOutput || s.Restartable() {
		return true
	}
	return s.continuationObstacle(&s.delivered) == nil && !s.discardsCall()
}

// discardsCall reports whether the server has begun a tool call of which the client has nothing.
func (s *Stream) discardsCall() bool { return s.server.received.hasTool && !s.delivered.hasCalls }

// AtRisk reports whether output that may yet come would make the stream unmovable.
func (s *Stream) AtRisk() bool {
	if s.request.Tools {
		return true
	}
	if s.policy.Hold && !s.streamsText() {
		return false // output that cannot be continued is not delivered
	}

	// Reasoning may come until the text has begun, and text may come at any time.
	withReasoning := s.delivered
	if !withReasoning.hasText {
		withReasoning.hasReasoning = true
	}
	withText := withReasoning
	withText.hasText = true
	reasoningAtRisk := !s.restartable(&withReasoning) && s.continuationObstacle(&withReasoning) != nil
	return reasoningAtRisk || s.continuationObstacle(&withText) != nil
}
