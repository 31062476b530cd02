// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"cmp"
	"errors"
	"hash/maphash"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
)

// Next discards the held events and returns the request for the next server, which post reaches.
// The error wraps a *dialect.Obstacle unless it comes from post.
func (s *Stream) Next(post prefill.Post) ([]byte, error) {
	s.discardServer()
	if !s.delivered.hasOutput {
		return s.request.Body, nil // a plain retry
	}
	if s.choices != nil {
		return s.nextChoice(post)
	}

	// Prefer a continuation. Some obstacles show only when its request is built.
	obstacle := cmp.Or(s.continuationObstacle(&s.delivered), s.limitObstacle())
	if obstacle == nil {
		body, err := s.prepareContinuation(post)
		if foundObstacle := errors.As(err, &obstacle); !foundObstacle {
			return body, err // a success, or an error from post
		}
	}

	// Otherwise the server starts from the beginning, if the output allows that.
	switch {
	case s.Restartable():
		return s.Restart(), nil
	case s.replayable():
		return s.prepareReplay(s.prefix()), nil
	}
	return nil, s.Refusal(obstacle)
}

// Restart is Next for a Restartable stream whose next server starts over.
func (s *Stream) Restart() []byte {
	s.discardServer()
	s.server.restarting = true
	s.reasoningEnded = false
	s.tokens = 0
	s.blankTokens = 0
	s.writer.Switch(s.prefix())
	return s.request.Body
}

// Restarted reports whether the request from Next is that of Restart.
func (s *Stream) Restarted() bool { return s.server.restarting }

// Path returns the path for the request from Next, or "" if it is the client's.
func (s *Stream) Path() string { return s.server.path }

// Prefilled returns how many input tokens of the request from Next are earlier output.
func (s *Stream) Prefilled() int { return s.server.prefilledTokens }

// discardServer forgets the current server and its held events.
func (s *Stream) discardServer() {
	// The client's text may announce a tool call that is discarded here. checkContinuation then
	// requires the next server to make one.
	if s.delivered.hasText && s.server.received.hasTool {
		s.owesTool = true
	}
	s.server = server{resumes: s.delivered.hasOutput, received: s.delivered, call: s.inheritedCall()}
	s.retried = true
	for _, choice := range s.choices {
		choice.discardServer()
	}
}

// prepareContinuation returns the request for a server that gets the output as input, and prepares
// the stream for its events. It falls back to a replay if the output gives it nothing to continue.
func (s *Stream) prepareContinuation(post prefill.Post) ([]byte, error) {
	// The server's input is the client's output, without the reasoning from before a restart.
	output := s.prefix()
	input := output
	input.Reasoning = output.Reasoning[min(s.reasoningFrom, len(output.Reasoning)):]
	input.Answering = s.reasoningEnded || output.Text != ""
	input.Stepped = s.reasoningEnded

	// If the chat template would drop trailing white space, leave it out of the input, and expect
	// the server to generate it again.
	droppedSpace := ""
	if s.delivered.endsInSpace && !s.keepsSpace() && !s.delivered.hasCalls {
		input.Text = trimTrailingSpace(output.Text)

		// Text that is only white space leaves nothing to continue, unless the input can end with
		// the reasoning's closing tag. The space after that tag is the template's own, so the
		// server does not repeat it.
		hasClosingTag := s.support.Close != ""
		if input.Text == "" && !hasClosingTag {
			return s.prepareReplay(output), nil
		}
		if input.Text != "" {
			droppedSpace = output.Text[len(input.Text):]
		}
		input.Tokens -= max(s.blankTokens, 1)
	}

	// Build the request. It may turn out that no continuation is possible or needed.
	continuation, err := s.request.Continuation(input, s.support, post)
	if err != nil {
		return nil, err
	}
	if continuation.Replay {
		return s.prepareReplay(output), nil
	}
	if len(continuation.Body) == 0 {
		// The events had more tokens than estimated, so the response is already at its limit.
		s.tokens = continuation.Tokens
		s.server.onlyCounts = true
		return s.request.CountRequest(), nil
	}

	// The server repeats only the dropped white space. Its token count corrects the estimate.
	text := s.tracks[dialect.Text]
	text.expectRepeat(len(droppedSpace), maphash.String(text.hash.Seed(), droppedSpace))
	s.tracks[dialect.Reasoning].toRepeat = 0
	s.continued = true
	s.tokens += continuation.Tokens - input.Tokens

	// Remember what the server was asked, to convert and check its events.
	s.server.prefilledBytes = len(output.Text)
	s.server.prefilledTokens = continuation.Tokens
	s.server.pastReasoning = input.Answering
	s.server.path = continuation.Path()
	s.server.stopLag = continuation.StopLag

	output.Tokens = continuation.Tokens
	s.writer.Switch(output)
	if s.delivered.hasCalls {
		s.server.callConverter = s.request.NewCallConverter(continuation, output, s.support, s.writer)
	} else {
		s.server.converter = dialect.NewConverter(continuation, s.writer)
	}
	return continuation.Body, nil
}

// prepareReplay returns the request for a server that generates all of the output again, and
// prepares the stream for its events.
func (s *Stream) prepareReplay(output dialect.Prefix) []byte {
	for _, recorded := range s.tracks {
		recorded.expectRepeat(recorded.length, recorded.hash.Sum64())
	}
	output.Tokens = 0 // the server gets none of them as input
	s.writer.Switch(output)
	return s.request.Body
}
