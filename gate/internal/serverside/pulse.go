// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"bytes"
	"slices"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/internal/health/evidence"
)

// Pulse returns the evidence that the engine works. parts is a count that grows with its output.
// busy is set while it has work: a leased or balanced request that runs the model, or a warming
// request.
func (s *Server) Pulse() (parts uint64, busy bool) {
	busy = slices.ContainsFunc(s.runningAttempts(), func(attempt *exchange.Attempt) bool {
		return attempt.Kind() != attempts.Unleased && attempt.Request.Info.RunsModel
	})
	// Warming counts, so that a canary that waits behind it is not taken for a failure.
	return s.parts.Load(), busy || s.warming.Busy()
}

// Work returns what the health checks need to know about the server's requests.
func (s *Server) Work() evidence.Work {
	parts, busy := s.Pulse()
	return evidence.Work{Output: parts, Busy: busy}
}

var (
	// enginelessPrefixes begin the keep-alives and errors that a server sends even while its engine
	// hangs.
	enginelessPrefixes = [][]byte{
		[]byte(":"),
		[]byte("event: ping"),
		[]byte("event: error"),
		[]byte(`data: {"error`),
		[]byte("data: [DONE]"),
		[]byte(`{"error`),
	}
	// ollamaLoaded is near the end of Ollama's response to a request without a prompt, which
	// clients send to keep the model in memory.
	ollamaLoaded = []byte(`"done_reason":"load"`)
)

// noteProgress counts a part of a response, unless a server with a hung engine could have sent it.
func (s *Server) noteProgress(part []byte) {
	const tailBytes = 64
	if len(part) == 0 {
		return
	}
	tail := part[max(len(part)-tailBytes, 0):]
	if bytes.Contains(tail, ollamaLoaded) {
		return
	}
	for _, prefix := range enginelessPrefixes {
		if bytes.HasPrefix(part, prefix) {
			return
		}
	}
	s.parts.Add(1)
}
