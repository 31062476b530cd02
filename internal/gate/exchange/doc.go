// SPDX-License-Identifier: Apache-2.0

// Package exchange has what both halves of a gate share: the facts about a request, its result, and
// the events that end its attempts. What only one half needs belongs in that half: clientside
// chooses a server and retries, and serverside admits requests to the local model server.
//
// # A request
//
// An [Exchange] is one request and its response. Package proxy creates it, and
// establishes its [Facts]. One of the halves then takes it and becomes its [Owner].
//
// The owner makes attempts. An [Attempt] is one try of the request at one model server.
// [Exchange.NewRequest] builds its HTTP request, and it ends in [Exchange.Accept] if its response
// goes to the client, or in [Exchange.Explain] if it has failed. The halves note what happens in
// the [Result]. At the end, package proxy passes the [Outcome] to [Owner.Record].
//
// # Events
//
// Running attempts are registered in the [Table] of the gate's [Config]. When something happens to
// a server, such as the end of its lease, [Table.Raise] passes an [Event] to the owner of each
// attempt there. The owner adds what the request can still do, and [Event.Apply] carries out the
// action that attempts.Decide returns.
//
// # Concurrency
//
// An Exchange has no mutex. Its facts do not change once the first attempt has started, so any
// goroutine may read them. Its Result and its Spans belong to the request's goroutine. Events come
// from other goroutines, so an Owner guards its own state.
//
// # Files
//
//   - config.go: the settings and the shared state of a gate, and the policy of a route
//   - facts.go: what is known about a request, and what may be done with it
//   - exchange.go: a request, its result and its owner
//   - upload.go: the client's side of the request body
//   - attempt.go: the request of an attempt, and its failure
//   - response.go: the response of an attempt, and its status
//   - events.go: the table of attempts, and the events that act on it
//   - refusals.go: the checks and refusals that both halves use
//   - sample.go: what a request tells about the health of the local server
//   - trace.go: OpenTelemetry spans
package exchange
