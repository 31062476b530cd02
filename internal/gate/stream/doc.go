// SPDX-License-Identifier: Apache-2.0

// Package stream splits a streamed response into events, once, and passes each through a list of
// steps. Both gates on a request's path use it, for server-sent events and for NDJSON.
//
// # The path of an event
//
// [New] wraps a server's response in a [Stream], which replaces its body. The reverse proxy then
// drives everything by calling [Stream.Read]. Each event that Read completes passes:
//
//  1. the check for an abort that the server hides (package aborts);
//  2. the [Resumer], if there is one, which may hold, drop or add events;
//  3. each [Step] in order, which may inspect, change or drop the event.
//
// The result waits in a buffer until Read returns it. An incomplete event is normally held back.
// It is forwarded in parts only if it is too long, or if nothing needs it whole.
//
// # The end of a stream
//
// When the server's response ends, the Resumer may set another server's response as the source, and
// Read goes on with that. Otherwise the stream ends. If it was cut, the client gets an error event
// in the format of its API, and then Read returns an error, which aborts the HTTP response. To
// recognize a cut, the first step remembers the last event. A gate that serves another gate leaves
// the error event to that one, which may still resume the stream.
//
// # Concurrency
//
// The request's goroutine calls Read. The only other goroutine is that of the keep-alive timer,
// which runs the steps too, and writes to the client while Read is blocked. Stream.mu serializes
// the two. It is not held while Read waits for a server, and it is taken before the Resumer's
// locks. The steps run for every token, so avoid adding allocations to their path.
//
// # Files
//
//   - stream.go has the Stream, and event.go what a step sees of an event.
//   - api.go identifies a response's API, and encodes errors in it.
//   - ending.go tells a complete stream from one that was cut, and words the error.
//   - keep_alive.go has the timer.
package stream
