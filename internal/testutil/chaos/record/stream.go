// SPDX-License-Identifier: Apache-2.0

package record

import "github.com/hastate/hastate/internal/base/clock"

// Stream is one streamed completion that a client requested from a gate.
type Stream struct {
	Gate string `json:"gate"`
	// Kind is the kind of request. Balanced is set if its response came from a balanced route.
	Kind     string        `json:"kind"`
	Balanced bool          `json:"balanced,omitempty"`
	Call     clock.Instant `json:"call"`
	Return   clock.Instant `json:"return"`
	// Text is what the client received, and Want the model's complete response.
	Text string `json:"text"`
	Want string `json:"want"`
	// Error is empty if the client saw no sign of a failure.
	Error  string  `json:"error,omitempty"`
	Tokens []Token `json:"tokens,omitempty"`
	// LostTwice is set if the gate gave up because two servers were lost with the request.
	LostTwice bool `json:"lost_twice,omitempty"`
}

// Token is one event of a stream. The gate of Node relayed it between Generated and Received.
type Token struct {
	Node      string        `json:"node"`
	Generated clock.Instant `json:"generated"`
	Received  clock.Instant `json:"received"`
}

// EngineEvent is the start of a model server, or a fault that was injected into it.
type EngineEvent struct {
	// Parent names one process of a node.
	Parent string        `json:"parent"`
	At     clock.Instant `json:"at"`
	// Fault is empty for a start.
	Fault string `json:"fault,omitempty"`
}
