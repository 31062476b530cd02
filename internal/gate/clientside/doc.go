// SPDX-License-Identifier: Apache-2.0

// Package clientside is the half of a gate that works for clients. It chooses a server, holds and
// queues requests, retries and races them, and resumes their streams. The other half, serverside,
// admits requests to the model servers on this node.
//
// [Gate] has what outlives a request. A call is the state of one request, and a target is where one
// of its attempts goes: the local server, another node's gate, or a fallback URL. A pool is what
// the gate knows about the servers of a balanced group, with the queue of requests that wait for
// them.
//
// # A request
//
// [Gate.Forward] creates the call, and repeats these steps until a server responds:
//
//  1. Choose a target (target.go): a server of the pool (candidates.go, balance.go), the primary,
//     or a fallback (fallback.go). While the pool is full, wait in its queue (queue.go,
//     dispatch.go).
//  2. Make an attempt there (attempt.go, fallback_url.go). Reject a response that another server
//     might improve on, such as the error of a dead engine (screen.go, read_ahead.go).
//  3. If the attempt has failed, record that (history.go), and decide whether the request may run
//     again (see below).
//  4. Hold the request until another attempt is worthwhile (hold.go).
//
// A streamed response that another server could continue gets a resumable, which sees each event
// (resume.go). If the server is lost, the resumable runs the same steps with a request that
// continues the output (reconnect.go, prompt_checks.go). Probes show which servers can do that
// (prefill.go).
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
// The watcher is the one goroutine that calls [Gate.Check] (watch.go). It polls the pools (poll.go)
// and raises events for the attempts at servers that are silent, stalled, draining or replaced.
// Events also come from the local server's lease and from drains. They all arrive in call.Handle,
// which may cancel the attempt. The request's goroutine then sees a failure and retries.
//
// For a request on a silent or stalled server, the watcher may start a second attempt, which has a
// goroutine and a call of its own (race.go, prefetch.go, ADR 24). stall.go says which requests get
// one in a stall.
//
// # Locks
//
//   - resumable.mu guards the state of a stream. It is taken before call.mu: see
//     call.lockWithStream.
//   - call.mu guards what events read of a request.
//   - history.mu guards a request's failed attempts, to which its second attempt adds too.
//   - queue.mu guards a pool's waiting requests and slots.
//   - pool.mu guards only a pool's average load.
//   - Gate.holdMu makes checking and raising the number of held requests one step.
//   - prefillProbes.mu guards the cache of probes. It may be taken while resumable.mu is held.
//
// # Other files
//
// gate.go, call.go, forward.go and pool.go have the main types and the loop above. status.go has
// the problems and warnings for operators, metrics.go the metrics, and usage_probe.go the probe for
// usage chunks. app_gate.go has what an application gate does differently.
package clientside
