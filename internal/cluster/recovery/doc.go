// SPDX-License-Identifier: Apache-2.0

// Package recovery turns the survivors of a lost quorum into a working cluster while they run.
//
// One node coordinates (coordinator.go). It inspects the members and makes a plan (plan.go), then
// prepares every survivor: each stores a new generation and from then on refuses the nodes of all
// others (generation.go). The survivor with the newest log then commits that log, leaps its index,
// waits out the leases and makes itself the only voter (lead.go). It does so with the requests that
// a leader would send, addressed to its own Raft. Ordinary replication and promotion do the rest.
//
// A generation is also a Raft term. A node is pending until its log has an entry of that term, and
// the first such entry is the new configuration. A pending node never stands for election, so an
// interruption before that entry leaves no leader, and the recovery can start over.
package recovery
