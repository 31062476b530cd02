// SPDX-License-Identifier: Apache-2.0

// Package rollout decides how a group is moved from one model version to another: given
// the replicated record, the instances as they are and the time that has passed, what
// comes next. It carries out nothing and reads no clock.
//
// Next looks at what is, not at what was done: whoever leads next goes on from there, and
// a failover in the middle changes only what is left to do. What must hold:
//
//   - While the group has a serving primary nothing is taken from it: its instance is
//     brought to the other model only after a switchover has made it a standby.
//   - A rolling rollout takes out no ready instance if more than max_unavailable would then not be
//     ready; one that sleeps is. On the way back it has no more than that in hand at once: who is
//     not ready meanwhile counts, for as long as a step may take.
//   - If nobody serves, the way back brings all to the previous model at once. Only those that may
//     still take over with the target have a moment for that first.
//   - It ends: each way has a time limit, and the way back ends with GIVE_UP at the latest.
//     A paused rollout stands still for as long as its operator wants.
//
// While a rollout is under way, and after a way back that was given up, either of its two models
// will do for a primary: Wanted and Fit tell the nodes and the coordinator.
package rollout
