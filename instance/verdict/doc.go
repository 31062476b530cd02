// SPDX-License-Identifier: Apache-2.0

// Package verdict says how a model server stands, from what was seen of it: the answers to
// looks, the counters of its engine, and canaries. It is pure: no
// clock, no I/O, no goroutine; time enters as an argument.
//
// FAILED needs one of these:
//
//   - the engine had work and its steps stood still, for Limits.Decode, or for Limits.Prefill
//     if a request may have come after the last step: an engine may make no step that can be
//     counted while it reads a long prompt. If the server can run a canary, one is sent before
//     the limit is reached, and the engine is FAILED only if that does not pass;
//   - Limits.Canaries canaries in a row got an error response, over Limits.Unanswered at least,
//     and no other request succeeded meanwhile. Steps excuse no error;
//   - Limits.Canaries canaries in a row timed out in an engine that had nothing else to do, over
//     Limits.Unanswered at least, and no step for other work was seen meanwhile. Where a long
//     request may be under way that the server does not show (preset.Progress.Hidden) they must
//     fail for Limits.Prefill; So they must where the server shows no counters and a client waits
//     for an answer;
//   - the server has said so itself in Limits.Looks looks in a row, and made no step meanwhile.
//
// So an engine that hangs with nothing to do is found out after CanaryEvery + Canaries * Idle and a
// few intervals, 42 s by default. So is one that hangs over a request which its server does not
// show.
//
// Where the counters do not show all the work, a part of an answer that a gate has seen is as good
// as a step (Judge.Served).
//
// So a full queue that moves is never FAILED, nor is a server that loads, sleeps, answers slowly or
// does not show its counters (unless Limits.Blind is set). A server that answers nothing at all is
// DOWN after Limits.Looks looks.
//
// A queue in which nothing completes, and a model that can run no canary, are warnings in the
// reason of a READY verdict.
//
// Time counts as long as somebody looks: a node that was suspended, or had no processor, has
// seen nothing, and its server may have stood still with it.
//
// This package is kept for compatibility only: its exported names keep working, but new programs
// should use packages node and client.
package verdict
