// SPDX-License-Identifier: Apache-2.0

// Package verdict has the limits of the health checks, and applies their rules to observations that a
// program makes itself. docs/reference/health-checks.md has the rules.
//
// One goroutine owns a [Judge] and tells it what it observes: health probes ([Judge.Look]), the
// engine's counters ([Judge.Progress]), the requests that a gate sees ([Judge.Work]), and the
// results of canaries, which are small test requests. It sends a canary whenever
// [Judge.WantsCanary] asks for one, and reads the result from [Judge.Verdict].
//
// Its names are exported for compatibility only: they keep working, but new programs should use
// packages node and client.
package verdict
