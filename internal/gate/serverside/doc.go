// SPDX-License-Identifier: Apache-2.0

// Package serverside is the half of a gate that stands in front of the node's own model servers. It
// admits requests, forwards them once, counts them, and drains them. It never retries: the client's
// gate (package clientside) decides what follows a failure.
//
// # Types
//
// A Gate has one Server for each group that has an instance on this node. The Server's Instance is
// what the node provides: the address, the lease and the results of health checks. A Visit is one
// attempt at a Server. There are three kinds of attempt:
//
//   - A leased attempt is for the primary. It is admitted only under the epoch that its sender
//     expects, and its request and response bodies stop when that lease ends.
//   - A balanced attempt is for one server of a pool. It needs no lease, and is refused if the
//     server is full or draining.
//   - An unleased attempt is for a standby or a fallback, which only has to be ready.
//
// # A request
//
// A request from another gate arrives at Gate.Forward. For this gate's own clients, package
// clientside calls Server.Enter directly. Enter adds the attempt to the table of attempts, which
// both halves share, and only then checks the lease or the drain. So an event that ends the lease
// either finds the attempt in the table, or the check refuses it. The Visit then sends the request,
// and wraps the response in a body that checks the lease at each read. At the end, the result goes
// to the error rate and to the crash guard.
//
// # Goroutines and locking
//
// A request runs on its caller's goroutine. Gate.Run runs the warmer and two goroutines for each
// server, which poll its capacity and its load. Package proxy calls Gate.Check periodically. Events,
// such as the end of a lease, arrive on other goroutines through Server.Raise.
//
// In a Server, slots.mu serializes the admission of balanced attempts and guards their
// measurements, and tally.mu guards the error rate. Neither is held during I/O.
//
// # Files
//
//   - gate.go, server.go: the Gate, the Server and the Instance
//   - forward.go: a request from another gate
//   - visit.go: one attempt, and its lease
//   - slots.go: the admission of balanced attempts
//   - capacity.go, pace.go: what the gate asks a server, and what it measures
//   - report.go: what other gates and status learn about a server
//   - drain.go, app_drain.go, reload.go, inherited.go: switchovers, withdrawals and reloads
//   - pulse.go: what the health checks learn about its requests
//   - stall.go: the requests that a stalled server may be working on
//   - answers.go, bad_answers.go: evidence that it answers wrongly
//   - error_rate.go: evidence that it fails
//   - overtaken.go: the requests that it passes over
//   - known.go, replay.go: the requests that are known to be good, and can prove a fault
//   - crashes.go, crash_records.go, crash_load.go: the request or the load that crashes it
//   - warm.go: warming a standby's prefix cache
package serverside
