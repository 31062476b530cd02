// SPDX-License-Identifier: Apache-2.0

// Package clientside is the half of a gate that works for clients. It chooses a server, holds and
// queues requests, retries and races them, and resumes their streams. The other half, serverside,
// admits requests to the model servers on this node.
//
// [Gate] has what outlives a request. A call is the state of one request, and a target is where one
// of its attempts goes: the local server, another node's gate, or a fallback URL.
//
// This package has the life of a call. What calls share is in the packages below it:
//
//   - pool: the servers of a balanced group, their reports, and which of them a request gets
//   - queue: the requests that wait while a pool is full, and their priorities
//   - capability: the probes of what a server can continue
//   - fallbackurl: the requests to a fallback URL
//   - keynames: the names of API keys, for an application gate
//
// # A request
//
// [Gate.Forward] creates the call, and repeats these steps until a server responds:
//
//  1. Choose a target (target.go): a server of the pool (order.go) or the primary, and then the
//     fallback URL (fallback.go). While the pool is full, wait in its queue (balance.go).
//  2. Make an attempt there (attempt.go). Reject a response that another server
//     might improve on, such as the error of a dead engine (screen.go, read_ahead.go, compare.go).
//  3. If the attempt has failed, record that (history.go), and decide whether the request may run
//     again (see below).
//  4. Hold the request until another attempt is worthwhile (hold.go).
//
// A streamed response that another server could continue gets a resumable, which sees each event
// (resume.go). If the server is lost, the resumable runs the same steps with a request that
// continues the output (reconnect.go, prompt_checks.go). Probes show which servers can do that
// (probes.go).
//
// # Retries
//
// Gate.reachServer (forward.go) decides whether a failed attempt is followed by another. For a
// stream that has lost its server, resumable.switchServer (reconnect.go) decides first. Both rely
// on retry.go, which classifies requests and charges each lost attempt to the request's
// attempts.Budget. That budget has the limits on the number of attempts.
//
// # Goroutines
//
// All of the above runs on the request's goroutine, except for the probes, the parsing of a long
// request, and the timer that sends a stream's keep-alives.
//
// The watcher is the one goroutine that calls [Gate.Check] (watch.go). It refreshes the pools,
// and raises events for the attempts at servers that are silent, stalled, draining or replaced.
// Events also come from the local server's lease and from drains. They all arrive in call.Handle,
// which may cancel the attempt. The request's goroutine then sees a failure and retries.
//
// For a request on a silent or stalled server, the watcher may start a hedge, which has a
// goroutine and a call of its own (race.go, prefetch.go, ADR 24). stall.go says which requests get
// one in a stall.
//
// # Locks
//
//   - resumable.mu guards the state of a stream. It is taken before call.mu: see
//     call.lockWithStream.
//   - call.mu guards what events read of a request.
//   - history.mu guards a request's failed attempts, to which its hedge adds too.
//   - Gate.holdMu makes checking and raising the number of held requests one step.
//   - The lock of capability.Cache may be taken while resumable.mu is held.
//
// # Other files
//
// gate.go, call.go and forward.go have the main types and the loop above. status.go has the problems
// and warnings for operators, and metrics.go the metrics. app_gate.go has what an application gate
// does differently.
package clientside
