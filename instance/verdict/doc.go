// SPDX-License-Identifier: Apache-2.0

// Package verdict decides whether a model server is healthy. It is pure: it has no clock, I/O,
// goroutines or locks, and time enters as an argument.
//
// One goroutine owns a [Judge] and tells it what it observes: health probes ([Judge.Look]), the
// engine's counters ([Judge.Progress]), the requests that a gate sees ([Judge.Work]), and the
// results of canaries, which are small test requests. It sends a canary whenever
// [Judge.WantsCanary] asks for one, and reads the result from [Judge.Verdict].
//
// # Rules
//
// A server is DOWN if its port refuses connections, or after Limits.Looks unanswered probes. A
// response to a client counts as an answered probe. A server that fell silent with an unanswered
// request may be blocked by it, and gets Limits.Prefill instead. It is FAILED only for one of these
// reasons:
//
//   - The engine had work and made no step for Limits.Decode. The limit is Limits.Prefill if a
//     request may have arrived after the last step, because an engine may count no step while it
//     reads a long prompt. If the server can run a canary, one is sent before the limit is reached,
//     and the engine is FAILED only if that does not pass.
//   - One of several engines had work and made no step for Limits.Prefill.
//   - The counters do not show its work, requests have waited for Limits.Prefill in all, and no
//     output has come. If the server can run a canary, that must not pass either.
//   - Limits.Canaries canaries in a row got an error response, over at least Limits.Unanswered,
//     and no other request succeeded meanwhile. Steps excuse no error. The last server of a group
//     gets Limits.Prefill.
//   - Limits.Canaries canaries in a row timed out in an otherwise idle engine, over at least
//     Limits.Unanswered, and no step for other work was seen meanwhile. They must fail for
//     Limits.Prefill if the server may hide a long request (preset.Progress.Hidden), or if it shows
//     no counters and a client is waiting for a response.
//   - The server reported failure itself in Limits.Looks probes in a row, and made no step
//     meanwhile.
//
// So an engine that hangs while idle is detected after CanaryEvery + Canaries * Idle and a few
// intervals, 42 s by default. Where the counters do not show all work, output that a gate has seen
// counts as a step, and a server that computes gets five times Limits.Prefill for a request.
//
// A full queue that moves is never FAILED, nor is a server that loads, sleeps or responds slowly. A
// queue in which nothing completes, and a model that can run no canary, are warnings in the reason
// of a READY verdict. Long before a verdict is certain, its Suspicion has gates avoid the server.
//
// Time counts only while the server is being watched. A node that was suspended or starved of CPU
// has observed nothing, and its server may have been paused with it.
//
// # Files
//
// judge.go has the state, the clock and the probes. progress.go takes the counters, and work.go a
// gate's observations. stall.go and engines.go detect stalls, and canary.go schedules and evaluates
// canaries. verdict.go and activity.go report the result, and limits.go has the configuration.
//
// # API
//
// Nodes run this code, through package instance, to judge their model servers. Its names are
// exported for compatibility only: they keep working, but new programs should use packages node and
// client.
package verdict
