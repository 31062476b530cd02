// SPDX-License-Identifier: Apache-2.0

// Package splice joins the streams of several model servers into one response. The client's gate
// feeds it the events that a server sends, and it returns the events for the client and the request
// for the next server. It has no connections of its own. [Stream.Next] and [Stream.CountOutput] may
// need that server to render a prompt or count tokens, and then block in the [prefill.Post] that
// the caller passes.
//
// # The path of a response
//
// The gate creates a [Stream] for a request and passes each event to [Stream.Receive], which
// decodes it, holds it if necessary, and records the output that it delivers. When the server's
// stream ends, [Stream.End] reports whether the response is complete. If it is not, [Stream.Next]
// returns the request for another server, whose events go to Receive again. Next chooses the first
// of these that is possible:
//
//   - Retry: the client has no output, so the original request is sent again.
//   - Continuation: the server gets the output so far as input, and generates the rest. Some
//     servers need a detour through another API, whose events are converted back.
//   - Restart: the client has only reasoning, so the server starts over. Reasoning that differs is
//     appended as a new paragraph.
//   - Replay: the request is deterministic, so the server generates everything again. What the
//     client already has is compared and dropped.
//
// A [dialect.Obstacle] says why one of these is not possible.
//
// # Held events
//
// Output is text, reasoning or a tool call. Events without output wait for the next event with
// output, and the last word may wait too. So when a server is lost, the client has either nothing,
// or a stream that ends with a delta, or all of the output. With [Policy.Hold], output that could
// not be continued also waits, until the response has finished. [Policy.StreamText] exempts plain
// text from that. With Policy.Hold, a tool call can be continued too.
//
// # Three endings
//
// The output ends with an event such as the one with a finish_reason. The client's stream ends
// later, with closing events such as the usage and [DONE]. A server's HTTP response may end at any
// point before or after these. If the output has ended by then, the gate writes the closing events.
//
// # Concurrency
//
// The package starts no goroutines and has no locks. The caller serializes the calls to a Stream.
// Receive runs for every token, so avoid adding allocations to it.
//
// # Files
//
//   - stream.go has the state, and shape.go the summary of output on which decisions are based.
//   - receive.go takes a server's events, and decoder.go decodes them.
//   - hold.go decides which events wait, and tail.go does so for the last word.
//   - calls.go follows tool calls, and takes the events that continue them.
//   - deliver.go writes events for the client and records their output.
//   - end.go handles the end of a server's stream.
//   - recovery.go reports what the response could survive, and next.go builds the next request.
//   - verify.go checks a later server's output against what the client has.
//   - choices.go handles requests for several choices, and fork.go copies a stream for a race.
package splice
