// SPDX-License-Identifier: Apache-2.0

// Package tracker decides whether a model server is healthy. It is pure: it has no clock, I/O,
// goroutines or locks, and time enters as an argument.
//
// One goroutine owns a [Tracker] and gives it facts: health probes, the engine's counters, the
// requests that the gate sees, and the results of the canaries and samples that the tracker has asked
// for. The [Decision] is one of these:
//
//   - ok: the state that the server reports
//   - ejected: READY with a code that ejects. Requests go to other servers if there are any.
//   - restart: FAILED
//
// Nothing that follows from a decision comes back as a fact. docs/reference/health-checks.md has the
// rules in an operator's words.
//
// Time counts only while the server is being watched. A node that was suspended or starved of CPU
// has observed nothing, and its server may have been paused with it.
//
// # Files
//
//   - tracker.go: the state and the clock
//   - probes.go, counters.go, work.go: the facts
//   - stall.go, engines.go: a server, or one of its engines, that makes no progress
//   - patience.go: how long it may, by what it has shown before
//   - fault.go: a server that responds, but with errors, wrong answers or far too slowly
//   - errors.go: what the errors of clients show
//   - canary.go, sample.go: when to send our own requests, and what they prove
//   - replay.go: when a client's request runs again in their place
//   - decision.go: the result
//   - watchdog.go: when the parent process kills the server
package tracker
