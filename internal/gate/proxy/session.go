// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bufio"
	"bytes"
	"time"

	"github.com/hastate/hastate/internal/gate/inference"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// unaryTimeout is how long a gRPC client may pause before or after its first message. A unary call
// has no such pause.
const unaryTimeout = 250 * time.Millisecond

// detectSession recognizes a WebSocket or a gRPC stream that has all of its state in its
// connection. Any server may take it, but it never runs twice.
func (c *content) detectSession() {
	call := c.call
	info := &call.Info
	if !call.GRPC && !call.head.webSocket {
		return
	}

	switch {
	case info.DeclaredStateless:
		// The user's gRPC method may be of either kind. Another gate balances only unary calls.
		unary := call.GRPC && (c.r.Header.Get(protocol.HeaderBalance) != "" || c.isUnary())
		if !unary {
			info.SetSession()
			info.NeedsEngine = false // a client's pause would look like a hang
		}
	case info.RunsOnce || call.Balance == "" || !inference.Session(call.head.method, info.ServerPath):
		// It goes to the primary.
	case call.GRPC && bytes.Contains(c.messageStart(), []byte("sequence_id")):
		// A Triton sequence may go on in other calls, which go to the primary.
	default:
		info.SetSession()
	}
}

// isUnary buffers the first message of a gRPC call, and reports whether the request may end there.
func (c *content) isUnary() bool {
	call := c.call
	c.openBody()
	body := call.Body
	source := &lookahead{buffered: bufio.NewReader(body.Source)}
	body.Source = source

	header, arrived := source.peek(grpcHeaderBytes, unaryTimeout)
	if !arrived || len(header) < grpcHeaderBytes {
		return arrived
	}
	end := grpcHeaderBytes + messageLength(header)
	for body.BytesRead < end {
		if !body.ReadMore() {
			return true // inspect deals with a message that is truncated or too large
		}
	}
	if body.BytesRead > end {
		return false
	}
	next, arrived := source.peek(1, unaryTimeout)
	return arrived && len(next) == 0
}
