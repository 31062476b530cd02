// SPDX-License-Identifier: Apache-2.0

// Package spare runs a model server on spare GPUs while its group needs it.
//
// Each spare is the instance of its own node, and decides for itself from what the other nodes
// report. Locks on the host keep the spares of one GPU apart, so a wrong or late decision costs
// only time. See docs/spares.md and contributing/adr/0022-spares-decide-for-themselves.md.
//
// # From a loss to a server
//
//  1. The [Observer] keeps a [View] of the group's servers and of all other spares. It reads the
//     instance records, and polls other nodes only while something is happening.
//  2. The [Policy], which is pure, turns that view into a [Decision]. Its need is the spare's claim
//     to its GPUs. From the least to the greatest, the needs are: a trial start, a server that has
//     only just returned or is about to, queued requests, a lost server or a planned change, and
//     no server at all. A rival is a spare that claims or holds one of the same GPUs, and the
//     spare yields to one with a better claim.
//  3. The [Controller] asks the policy at every tick, and takes the server through its phases:
//     idle, starting, serving, draining, vacating, and idle again. A trial goes from starting
//     straight to vacating.
//
// The controller is also the instance that the node's holder sees. It shows the server as WARM,
// except while it serves or drains, and puts the spare's state into the instance's reason. The
// reason reaches the replicated instance record, where other packages read it with [Is] and
// [StateOf].
//
// # Concurrency
//
// The node runs [Observer.Run] and [Controller.Run] in a goroutine each. The observer starts a
// goroutine for each poll. The controller runs one job at a time, a start, a drain or a vacate, in
// a goroutine that it cancels if the need changes. Each type has one mutex, and neither holds it
// while waiting. The controller may take the observer's while it holds its own, but not the
// reverse.
//
// # Files
//
//   - observer.go builds the view.
//   - policy.go decides, with loss.go for lost servers and load.go for queued requests.
//   - controller.go has the loop, jobs.go its jobs, and status.go and metrics.go what it reports.
//   - reserve.go and rollout.go start a spare for a planned change.
//   - memory.go carries its state through a reload.
//   - record.go has the states, and reads them from instance records.
//   - cover.go finds the losses of hosts that the spares cannot cover, for the cluster's status.
package spare
